-- The objects of the extension pg_cron. `extension_scripts.py` runs this as root, with pg_catalog as the search path.
-- Existing installations get changes of the functions' bodies (`txndb.upgrades.cron_functions`), and no others.

CREATE SCHEMA cron;

CREATE SEQUENCE cron.jobid_seq;
CREATE TABLE cron.job (
    jobid bigint PRIMARY KEY DEFAULT nextval('cron.jobid_seq'),
    schedule text NOT NULL,
    command text NOT NULL,
    nodename text NOT NULL DEFAULT 'localhost',
    nodeport integer NOT NULL DEFAULT coalesce(inet_server_port(), 5432),
    database text NOT NULL DEFAULT current_database(),
    username text NOT NULL DEFAULT current_user,
    active boolean NOT NULL DEFAULT true,
    jobname text,
    CONSTRAINT jobname_username_uniq UNIQUE (jobname, username)
);
ALTER TABLE cron.job ENABLE ROW LEVEL SECURITY;
CREATE POLICY cron_job_policy ON cron.job USING (username = current_user);

CREATE SEQUENCE cron.runid_seq;
CREATE TABLE cron.job_run_details (
    jobid bigint,
    runid bigint PRIMARY KEY DEFAULT nextval('cron.runid_seq'),
    job_pid integer,
    database text,
    username text,
    command text,
    status text,
    return_message text,
    start_time timestamptz,
    end_time timestamptz
);
CREATE INDEX job_run_details_jobid_idx ON cron.job_run_details (jobid, runid);
ALTER TABLE cron.job_run_details ENABLE ROW LEVEL SECURITY;
CREATE POLICY cron_job_run_details_policy ON cron.job_run_details USING (username = current_user);

-- The scheduler's state, with one row for each job. The triggers on cron.job maintain it, also while a dump is loaded.
-- It has no policy, so a grant on all tables of the schema does not open it.
CREATE TABLE cron.job_schedule (
    jobid bigint PRIMARY KEY,
    next_run timestamptz,          -- NULL if the job is inactive, cannot be run, or has no further date.
    planned_at timestamptz,        -- The clock's reading when next_run was chosen (rule T9).
    owner regrole,                 -- The role that had the job's user name when that was stored (rule J14).
    scheduled_in text NOT NULL,    -- This database's name when the job's database was stored (rule J15).
    run_count bigint NOT NULL DEFAULT 0
);
CREATE INDEX job_schedule_next_run_idx ON cron.job_schedule (next_run);
CREATE INDEX job_schedule_planned_at_idx ON cron.job_schedule (planned_at);
ALTER TABLE cron.job_schedule ENABLE ROW LEVEL SECURITY;

GRANT SELECT ON cron.job, cron.jobid_seq, cron.runid_seq TO PUBLIC;
GRANT SELECT, DELETE ON cron.job_run_details TO PUBLIC;

-- A session keeps its role's name from the login, although another role may have that name by now.
CREATE FUNCTION cron.role_name(role_id oid) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    present_name text := (SELECT rolname FROM pg_roles WHERE oid = role_id);
BEGIN
    IF present_name IS NULL THEN
        RAISE undefined_object USING MESSAGE = format('role with OID %s does not exist', role_id);
    END IF;
    RETURN present_name;
END
$$;

CREATE FUNCTION cron.is_superuser(role_name text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = role_name AND rolsuper)
$$;

-- The argument of a trigger names the column that the statement has assigned, even if its value is the same.
CREATE FUNCTION cron.update_job_schedule() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller text := cron.role_name(txndb_calling_role());
    checked_at timestamptz := clock_timestamp();
    due_at timestamptz;
    local_names CONSTANT text[] := '{localhost, 127.0.0.1, ::1, "", /%}';
    is_local boolean := NEW.nodename LIKE ANY (local_names);
    was_local boolean := OLD.nodename LIKE ANY (local_names);
    obstacle text;
BEGIN
    IF TG_RELID <> 'cron.job'::regclass THEN
        RAISE trigger_protocol_violated USING MESSAGE = 'this function is only for the triggers on cron.job';
    ELSIF TG_OP = 'TRUNCATE' THEN
        DELETE FROM cron.job_schedule;
        RETURN NULL;
    ELSIF TG_OP = 'DELETE' THEN
        DELETE FROM cron.job_schedule WHERE jobid = OLD.jobid;
        RETURN NULL;
    ELSIF NEW.username <> caller AND NOT cron.is_superuser(caller) THEN
        RAISE insufficient_privilege USING MESSAGE = 'must be superuser to create or change a job of another role';
    ELSIF NEW.nodename <> OLD.nodename AND NOT is_local OR NEW.nodeport <> OLD.nodeport THEN
        RAISE feature_not_supported USING MESSAGE = 'the server that runs a job cannot be chosen',
            HINT = 'Leave nodename and nodeport as they are. Any node of this cluster may run the job.';
    ELSIF NEW.jobid <> OLD.jobid THEN
        RAISE feature_not_supported USING MESSAGE = 'the id of a job cannot be changed',
            HINT = 'Unschedule the job, and schedule it again.';
    END IF;

    -- A row of a dump is stored even if its job cannot be run, because an error would lose all other rows.
    BEGIN
        due_at := txndb_cron_next_run(NEW.schedule, checked_at);
    EXCEPTION WHEN invalid_parameter_value OR feature_not_supported THEN
        IF NEW.schedule <> OLD.schedule THEN
            RAISE;
        END IF;
        obstacle := SQLERRM;
    END;
    IF NOT is_local THEN
        obstacle := format('it names the server "%s"', NEW.nodename);
    END IF;
    IF obstacle IS NOT NULL AND NEW.active AND TG_NARGS = 0 THEN
        RAISE WARNING 'cron job % will not run: %', NEW.jobid, obstacle
            USING HINT = 'Correct its row in cron.job, or unschedule it.';
    END IF;
    IF obstacle IS NOT NULL OR NOT NEW.active THEN
        due_at := NULL;
    END IF;
    IF TG_OP = 'INSERT' THEN
        INSERT INTO cron.job_schedule (jobid, next_run, planned_at, owner, scheduled_in)
        VALUES (NEW.jobid, due_at, checked_at, to_regrole(quote_ident(NEW.username)), current_database());
    ELSIF TG_ARGV[0] = 'username' THEN
        UPDATE cron.job_schedule SET owner = to_regrole(quote_ident(NEW.username)) WHERE jobid = NEW.jobid;
    ELSIF TG_ARGV[0] = 'database' THEN
        UPDATE cron.job_schedule SET scheduled_in = current_database() WHERE jobid = NEW.jobid;
    ELSIF NEW.schedule <> OLD.schedule OR NEW.active <> OLD.active OR is_local <> was_local THEN
        UPDATE cron.job_schedule SET next_run = due_at, planned_at = checked_at WHERE jobid = NEW.jobid;
    END IF;
    PERFORM pg_notify('pg_cron', '');
    RETURN NULL;
END
$$;
CREATE TRIGGER job_changed AFTER INSERT OR UPDATE OR DELETE ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.update_job_schedule();
CREATE TRIGGER job_database_set AFTER UPDATE OF database ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.update_job_schedule('database');
CREATE TRIGGER job_username_set AFTER UPDATE OF username ON cron.job
    FOR EACH ROW EXECUTE FUNCTION cron.update_job_schedule('username');
CREATE TRIGGER job_truncated AFTER TRUNCATE ON cron.job
    FOR EACH STATEMENT EXECUTE FUNCTION cron.update_job_schedule();
ALTER TABLE cron.job
    ENABLE ALWAYS TRIGGER job_changed, ENABLE ALWAYS TRIGGER job_database_set,
    ENABLE ALWAYS TRIGGER job_username_set, ENABLE ALWAYS TRIGGER job_truncated;

-- The next three functions serve the public ones. They trust `caller`, and so have no privileges of their own.

CREATE FUNCTION cron.check_login(caller text, role_name text, database_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    can_log_in boolean := (SELECT rolcanlogin FROM pg_roles WHERE rolname = role_name);
BEGIN
    IF role_name <> caller AND NOT cron.is_superuser(caller) THEN
        RAISE insufficient_privilege USING MESSAGE = 'must be superuser to create a job for another role';
    ELSIF can_log_in IS NULL THEN
        RAISE undefined_object USING MESSAGE = format('role "%s" does not exist', role_name);
    ELSIF NOT can_log_in THEN
        RAISE invalid_authorization_specification USING MESSAGE = format('role "%s" can not log in', role_name),
            DETAIL = 'A job runs in a session of its role, which therefore needs the attribute LOGIN.';
    ELSIF NOT has_database_privilege(role_name::name, database_name, 'CONNECT') THEN
        RAISE insufficient_privilege
            USING MESSAGE = format('role "%s" does not have CONNECT privilege on "%s"', role_name, database_name);
    END IF;
END
$$;

CREATE FUNCTION cron.store_job(
    caller text, job_name text, new_schedule text, new_command text, database_name text, role_name text,
    is_active boolean
) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job_id bigint;
BEGIN
    IF new_schedule IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'schedule can not be NULL';
    ELSIF new_command IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'command can not be NULL';
    END IF;
    PERFORM cron.check_login(caller, role_name, database_name);
    PERFORM txndb_cron_next_run(new_schedule, now());  -- This refuses an invalid schedule.
    -- An existing job keeps `active`, so that a repeated script does not undo an operator's pause.
    INSERT INTO cron.job AS job (schedule, command, database, username, active, jobname)
    VALUES (new_schedule, new_command, database_name, role_name, coalesce(is_active, true), job_name)
    ON CONFLICT ON CONSTRAINT jobname_username_uniq DO UPDATE
    SET schedule = new_schedule, command = new_command, database = database_name, username = role_name
    RETURNING jobid INTO job_id;
    RETURN job_id;
END
$$;

CREATE FUNCTION cron.checked_name(job_name text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF job_name IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'job_name can not be NULL';
    END IF;
    RETURN job_name;
END
$$;

CREATE FUNCTION cron.schedule(schedule text, command text) RETURNS bigint
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller text := cron.role_name(txndb_calling_role());
BEGIN
    RETURN cron.store_job(caller, NULL::text, schedule, command, current_database()::text, caller, true);
END
$$;

CREATE FUNCTION cron.schedule(job_name text, schedule text, command text) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller text := cron.role_name(txndb_calling_role());
BEGIN
    RETURN cron.store_job(
        caller, cron.checked_name(job_name), schedule, command, current_database()::text, caller, NULL::boolean
    );
END
$$;

CREATE FUNCTION cron.schedule_in_database(
    job_name text, schedule text, command text, database text, username text DEFAULT NULL, active boolean DEFAULT true
) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller text := cron.role_name(txndb_calling_role());
BEGIN
    RETURN cron.store_job(
        caller, cron.checked_name(job_name), schedule, command, coalesce(database, current_database()::text),
        coalesce(username, caller), active
    );
END
$$;

CREATE FUNCTION cron.alter_job(
    job_id bigint, schedule text DEFAULT NULL, command text DEFAULT NULL, database text DEFAULT NULL,
    username text DEFAULT NULL, active boolean DEFAULT NULL
) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    caller text := cron.role_name(txndb_calling_role());
    stored cron.job;
BEGIN
    IF job_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'job_id can not be NULL';
    ELSIF num_nonnulls(schedule, command, database, username, active) = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no updates specified',
            HINT = 'Give at least one of schedule, command, database, username and active.';
    ELSIF username IS NOT NULL AND NOT cron.is_superuser(caller) THEN
        RAISE insufficient_privilege USING MESSAGE = 'must be superuser to alter username';
    END IF;
    SELECT * INTO stored FROM cron.job WHERE job.jobid = job_id FOR UPDATE;
    IF NOT FOUND OR stored.username <> caller AND NOT cron.is_superuser(caller) THEN
        RAISE undefined_object USING MESSAGE = format('Job %s does not exist or you don''t own it', job_id);
    END IF;
    IF database IS NOT NULL OR username IS NOT NULL THEN
        PERFORM cron.check_login(caller, coalesce(username, stored.username), coalesce(database, stored.database));
    END IF;
    UPDATE cron.job
    SET schedule = coalesce(schedule, job.schedule), command = coalesce(command, job.command),
        active = coalesce(active, job.active)
    WHERE job.jobid = job_id;
    UPDATE cron.job SET database = database WHERE job.jobid = job_id AND database IS NOT NULL;
    UPDATE cron.job SET username = username WHERE job.jobid = job_id AND username IS NOT NULL;
END
$$;

CREATE FUNCTION cron.unschedule(job_id bigint) RETURNS boolean
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller text := cron.role_name(txndb_calling_role());
    role_name text;
BEGIN
    SELECT username INTO role_name FROM cron.job WHERE jobid = job_id FOR UPDATE;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('could not find valid entry for job %s', job_id);
    ELSIF role_name <> caller AND NOT has_table_privilege(caller::name, 'cron.job', 'DELETE') THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for table job';
    END IF;
    DELETE FROM cron.job WHERE jobid = job_id;
    RETURN true;
END
$$;

CREATE FUNCTION cron.unschedule(job_name text) RETURNS boolean
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller text := cron.role_name(txndb_calling_role());
BEGIN
    DELETE FROM cron.job WHERE jobname = job_name AND username = caller;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('could not find valid entry for job %L', job_name);
    END IF;
    RETURN true;
END
$$;

REVOKE ALL ON FUNCTION
    cron.schedule_in_database, cron.alter_job, cron.update_job_schedule, cron.is_superuser, cron.check_login,
    cron.store_job, cron.checked_name, cron.role_name
FROM PUBLIC;
