# Runs the stages of the gate, remembers their passes, and prints a table of their results.
#
# A pass is remembered for a stage's command and the exact content of the tree, with uncommitted and untracked files.

PASSES=.ci/passed
# Continuous integration is stopped after 90 minutes.
RUN_S_MAX=$((87 * 60))
# A stage should take ten minutes at most. It is stopped after twice that time, so that a hang hides no other stage.
STAGE_S_GOAL=$((10 * 60))
STAGE_S_MAX=$((2 * STAGE_S_GOAL))

work=$(mktemp -d)
table=()
has_failed=false
running=""
trap 'print_table; rm -rf "$work"' EXIT
trap '[ -z "$running" ] || kill "$running"; wait; exit 130' INT TERM HUP

tree_id() {
  local -x GIT_INDEX_FILE=$work/index
  git add --all && git write-tree
}

# The arguments are a stage's name, its result, and its elapsed and processor seconds.
add_row() {
  local row
  printf -v row '%-32s %3d:%02d  %6d:%02d  %s' "$1" $(($3 / 60)) $(($3 % 60)) $(($4 / 60)) $(($4 % 60)) "$2"
  table+=("$row")
}

print_table() {
  printf '\n%-31s %7s  %9s  %s\n' Stage Elapsed Processor Result
  printf '%s\n' "${table[@]}"
  printf '%-32s %3d:%02d\n' "the whole run" $((SECONDS / 60)) $((SECONDS % 60))
}

# Runs a command under a name, whether or not it has passed before, and sets `result`.
run_stage() {
  local name=$1 status=0 elapsed_s user_s system_s TIMEFORMAT='%0R %0U %0S'
  local limit_s=$((RUN_S_MAX - SECONDS < STAGE_S_MAX ? RUN_S_MAX - SECONDS : STAGE_S_MAX))
  shift
  if ((limit_s <= 0)); then
    result="FAILED: no time was left"
    has_failed=true
    add_row "$name" "$result" 0 0
    return
  fi
  printf '\n== %s\n' "$name"
  # The shell handles a signal at once only while it waits for a background command.
  timeout --foreground --kill-after=30 "$limit_s" "$@" &
  running=$!
  { time wait "$running" || status=$?; } 2>"$work/times"
  running=""
  read -r elapsed_s user_s system_s < <(tail -n 1 "$work/times")
  case $status in
    0) result=passed ;;
    124) result="FAILED: stopped at the time limit" ;;
    *) result=FAILED ;;
  esac
  [ "$result" = passed ] || has_failed=true
  local remark=""
  ((elapsed_s <= STAGE_S_GOAL)) || remark=" (over ten minutes)"
  add_row "$name" "$result$remark" "$elapsed_s" $((user_s + system_s))
}

pass_file() {
  echo "$PASSES/$(tree_id)-$(echo "$*" | git hash-object --stdin)"
}

# Runs a command under a name, unless it has passed on this tree. A pass counts only if the tree has not changed since.
stage() {
  local pass
  pass=$(pass_file "$@")
  if [ -e "$pass" ]; then
    add_row "$1" "passed earlier" 0 0
    return
  fi
  run_stage "$@"
  if [ "$result" = passed ] && [ "$pass" = "$(pass_file "$@")" ]; then
    mkdir -p "$PASSES"
    touch "$pass"
  fi
}

stage_if_time_is_left() {
  if ((RUN_S_MAX - SECONDS >= STAGE_S_GOAL * 3 / 2)) || [ -e "$(pass_file "$@")" ]; then
    stage "$@"
  else
    add_row "$1" "not run: no time was left" 0 0
  fi
}

end_run() {
  if "$has_failed"; then exit 1; fi
}
