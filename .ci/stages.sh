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
trap interrupt INT TERM HUP

interrupt() {
  if [ -n "$running" ]; then
    kill -INT "$running"
    add_row "$name" interrupted $((SECONDS - began_s))
  fi
  wait
  exit 130
}

# Sets `tree`. If Git fails, the run ends, because a pass must not be remembered for an unknown tree.
identify_tree() {
  local -x GIT_INDEX_FILE=$work/index GIT_OBJECT_DIRECTORY=$work/objects
  mkdir -p "$GIT_OBJECT_DIRECTORY"
  git add --all
  tree=$(git write-tree)
}

# The arguments are a stage's name, its result and its seconds.
add_row() {
  local row
  printf -v row '%-32s %3d:%02d  %s' "$1" $(($3 / 60)) $(($3 % 60)) "$2"
  table+=("$row")
}

print_table() {
  add_row "the whole run" "" "$SECONDS"
  printf '\n%-32s %6s  %s\n' Stage Time Result
  printf '%s\n' "${table[@]}"
}

# Runs a command under a name, whether or not it has passed before, and sets `result`.
run_stage() {
  local name=$1 status=124 began_s=$SECONDS
  local limit_s=$((RUN_S_MAX - SECONDS < STAGE_S_MAX ? RUN_S_MAX - SECONDS : STAGE_S_MAX))
  if ((limit_s > 0)); then
    printf '\n== %s\n' "$name"
    # The shell handles a signal at once only while it waits for a background command. `timeout` passes SIGINT on to
    # all processes of the stage, so that tests stop their servers. It also gets one if this shell is killed.
    setpriv --pdeathsig INT timeout --signal=INT --kill-after=30 "$limit_s" "${@:2}" &
    running=$!
    status=0
    wait "$running" || status=$?
    running=""
  fi
  if ((status == 0)); then
    result=passed
  elif ((status != 124)); then
    result=FAILED
  elif ((limit_s == STAGE_S_MAX)); then
    result="FAILED: stopped at the time limit"
  else
    result="${without_time:-FAILED}: no time was left"
  fi
  [[ $result != FAILED* ]] || has_failed=true
  local remark="" elapsed_s=$((SECONDS - began_s))
  ((elapsed_s <= STAGE_S_GOAL)) || remark=" (over ten minutes)"
  add_row "$name" "$result$remark" "$elapsed_s"
}

# Sets `pass` to the file that stands for a pass of this stage on the tree as it is now.
name_pass() {
  identify_tree
  pass=$PASSES/$tree-$(echo "$*" | git hash-object --stdin)
}

# Runs a command under a name, unless it has passed on this tree. A pass counts only if the tree has not changed since.
stage() {
  name_pass "$@"
  local pass_before=$pass
  if [ -e "$pass" ]; then
    add_row "$1" "passed earlier" 0
    return
  fi
  run_stage "$@"
  name_pass "$@"
  if [ "$result" = passed ] && [ "$pass" = "$pass_before" ]; then
    mkdir -p "$PASSES"
    touch "$pass"
  fi
}

stage_if_time_is_left() {
  local without_time="left out"
  name_pass "$@"
  if ((RUN_S_MAX - SECONDS >= STAGE_S_GOAL * 3 / 2)) || [ -e "$pass" ]; then
    stage "$@"
  else
    add_row "$1" "$without_time: no time was left" 0
  fi
}

end_run() {
  identify_tree
  [ "$tree" = "$first_tree" ] || table+=("The tree has changed during the run, so these results are not all for it.")
  if "$has_failed"; then exit 1; fi
}

identify_tree
first_tree=$tree
