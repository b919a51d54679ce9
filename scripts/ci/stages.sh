# Sourced by .ci/run and scripts/ci/extended. Runs stages, each with a time limit, and prints a summary.

export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 SLOW_TESTS=1
target=${CARGO_TARGET_DIR:-$PWD/target}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
# One line for each stage: its name, exit status, passed and failed tests, elapsed seconds and CPU seconds.
results=$folder/results failures=$folder/failures
touch "$results" "$failures"
# Lines that report a failure in the output of cargo and of our scripts.
failing='FAILED|VIOLATION|OVER THE LIMIT|panicked at|^error|^warning: unused|Error:|: failed'
# The exit status of a stage that this machine cannot run.
not_run=77
# The exit status after SIGXCPU.
out_of_cpu=152
# The time since the start of the run at which a stage with a low priority is taken to be blocked.
run_seconds_max=$((87 * 60))

# stage NAME MINUTES COMMAND…: runs the command and counts the tests that it reports. The time limit only
# guards against hangs. At a low priority the elapsed time depends on the other stages, so there it limits the CPU time
# of each process.
stage() {
  local name=$1 minutes=$2 began=$SECONDS log=$folder/$1.log status passed failed cpu TIMEFORMAT='%0U %0S'
  shift 2
  local seconds_left=$((run_seconds_max > SECONDS ? run_seconds_max - SECONDS : 1))
  local limit=(timeout --kill-after=30 "${minutes}m")
  [ "${lane_niceness:-0}" -gt 0 ] &&
    limit=(timeout --kill-after=30 "$seconds_left" prlimit --cpu=$((minutes * 60)):$((minutes * 60 + 30)))
  echo "== $name (limit ${minutes} min)"
  { time "${limit[@]}" "$@" 2>&1; } 2>"$log.time" | tee "$log"
  status=${PIPESTATUS[0]}
  cpu=$(awk 'END {print $1 + $2}' "$log.time")
  passed=$(sed -nE 's/^(test result: [a-zA-Z]+\. |checks: )([0-9]+) passed.*/\2/p' "$log" | awk '{s+=$1} END {print s+0}')
  failed=$(sed -nE 's/^(test result: [a-zA-Z]+\. |checks: )[0-9]+ passed[;,] ([0-9]+) failed.*/\2/p' "$log" | awk '{s+=$1} END {print s+0}')
  if [ "$status" -eq $not_run ]; then
    echo "== $name: $(grep -a -m1 'NOT RUN' "$log")" >>"$failures"
  elif [ "$status" -ne 0 ]; then
    [ "$failed" -eq 0 ] && failed=1
    [[ $status -eq 124 || $status -eq $out_of_cpu ]] && echo "== $name: OVER THE LIMIT of its time" | tee -a "$log"
    { echo "== what failed in $name"; grep -aE -A3 "$failing" "$log" | head -80; echo "== its last lines"; tail -n 15 "$log"; } >>"$failures"
  fi
  echo "$name $status $passed $failed $((SECONDS - began)) $cpu" >>"$results"
  echo "== $name: exit $status, $((SECONDS - began)) s"
}

# lane NICENESS FUNCTION: runs the function's stages in the background. `join_lanes` prints their output.
lanes=()
lane() {
  { renice -n "$1" -p "$BASHPID" >/dev/null; lane_niceness=$1; "$2"; } >"$folder/lane-$2" 2>&1 &
  lanes+=("$! $2")
}

# join_lanes [FUNCTION…]: waits for these lanes, or for all.
join_lanes() {
  local pid name others=()
  for entry in "${lanes[@]}"; do
    read -r pid name <<<"$entry"
    [[ $# -eq 0 || " $* " == *" $name "* ]] || { others+=("$entry"); continue; }
    wait "$pid" || echo "$name $? 0 1 0 0" >>"$results"
    cat "$folder/lane-$name"
  done
  lanes=("${others[@]}")
}

# Prints the slowest tests and stages, the failures again, and the number of tests. Fails if a stage has failed.
summary() {
  local broken skipped
  sed -sn '/^== the slowest of/,$p' "$folder"/*.log
  echo "== all stages have taken $SECONDS s, and $(awk '{sum += $6} END {print sum + 0}' "$results") CPU seconds"
  printf '%7s %7s  %s\n' 'CPU s' elapsed stage
  sort -k6,6nr "$results" | awk '{printf "%7d %7d  %s\n", $6, $5, $1}'
  cat "$failures"
  broken=$(awk -v skip=$not_run '$2 != 0 && $2 != skip {printf " %s", $1}' "$results")
  skipped=$(awk -v skip=$not_run '$2 == skip {printf " %s", $1}' "$results")
  [ -n "$skipped" ] && echo "== stages that this machine cannot run:$skipped"
  [ -n "$broken" ] && echo "== failed stages:$broken"
  awk '{p += $3; f += $4} END {print p + 0 " passed, " f + 0 " failed"}' "$results"
  [ -z "$broken" ]
}
