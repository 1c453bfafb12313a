# shellcheck shell=bash
# Shared by .ci/run and .ci/release. Each defines `programs`, `parts`, a function `part_<name>` for
# each part, and `all_parts`, and then calls `main`. A run ends by printing the duration of each
# step, the slowest test files and the total test counts.
set -uo pipefail
shopt -s extglob
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
source .ci/programs.sh

# With CI set, a test whose program is missing fails instead of being skipped.
export CI=true
# Selects npm's PostgreSQL even where Docker is available, so that every machine tests the same server.
export PG_MAJOR=${PG_MAJOR:-18}
# The output goes to a log: no colours, no progress bars.
export NO_COLOR=1 npm_config_progress=false

out=.ci/out

# Runs a named step and records its duration and result. Later steps run even if it fails.
step() {
  local name=$1 started=$SECONDS result=ok
  shift
  printf '\n=== %s: %s\n' "$name" "$*"
  "$@" || result=FAILED
  printf '%5d s  %-7s %s\n' $((SECONDS - started)) "$result" "$name" >>"$out/steps.txt"
  [ $result = ok ]
}

# Runs a vitest step and saves its JSON report. In a part such as slow:1/4, it runs that shard.
tests() {
  local name=$1${shard:+ ${shard/\// of }}
  shift
  step "$name" "$@" ${shard:+"--shard=$shard"} \
    --reporter=default --reporter=json --outputFile.json="$out/${name// /-}.json"
}

# Starts a command in the background. `wait_for_background` waits for it and prints its output.
in_background() {
  "$@" >"$out/background.log" 2>&1 &
  background_pid=$!
}
wait_for_background() {
  wait "$background_pid"
  cat "$out/background.log"
}

# A missing program fails the run, but the tests that do not need it still run.
install_all() {
  in_background step "system packages" install_programs "${programs[@]:?}"
  step "install and build" npm ci
  local status=$?
  wait_for_background
  return $status
}

# Accepts a listed part, or the name of a sharded part without its shard.
is_part() {
  local part
  for part in "${parts[@]:?}"; do
    [[ $1 = "$part" || $1 = "${part%:*}" ]] && return
  done
  return 1
}

run_parts() {
  local part shard
  for part in "$@"; do
    shard=
    [[ $part = *:* ]] && shard=${part#*:}
    "part_${part%:*}"
  done
}

main() {
  if [ "$*" = --list ]; then
    printf '%s\n' "${parts[@]}"
    return
  fi
  local part shard=
  for part in "$@"; do
    is_part "$part" && continue
    printf 'Unknown part "%s".\nUsage: %s [--list | part...]\nParts: %s\n' "$part" "$0" "${parts[*]}" >&2
    return 2
  done
  rm -rf "$out"
  mkdir -p "$out"
  if install_all; then
    if [ $# = 0 ]; then all_parts; else run_parts "$@"; fi
  fi
  printf '\n=== Steps\n'
  cat "$out/steps.txt"
  printf '%5d s  total\n' "$SECONDS"
  node .ci/sum-results.js "$out"
}
