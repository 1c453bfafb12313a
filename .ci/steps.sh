# shellcheck shell=bash
# Shared by .ci/run and .ci/release. Each defines `programs`, `parts`, optionally `full_parts`, and a
# function `part_<name>` for each part, and then calls `main`. A run ends by printing the duration of
# each step, the slowest test files and the total test counts.
set -uo pipefail
shopt -s extglob
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
source .ci/programs.sh

# With CI set, a test whose program is missing fails instead of being skipped.
export CI=true
# Selects this version from conda-forge, Debian or npm, in that order, even where Docker is available.
export PG_MAJOR=${PG_MAJOR:-18}
# The output goes to a log: no colours, no progress bars.
export NO_COLOR=1 npm_config_progress=false

out=.ci/out
full_parts=()

# Runs a named step and records its duration and result. Later steps run even if it fails.
step() {
  local name=$1 started=$SECONDS result=ok
  shift
  printf '\n=== %s: %s\n' "$name" "$*"
  "$@" || result=FAILED
  printf '%5d s  %-7s %s\n' $((SECONDS - started)) "$result" "$name" >>"$out/steps.txt"
  [ $result = ok ]
}

has_failed() { grep -q " FAILED " "$out/steps.txt"; }

# Runs a vitest step and saves its JSON report. In a part such as slow:1/4, it runs that shard.
tests() {
  local name=$1${shard:+ ${shard/\// of }}
  shift
  STEP_NAME=$name step "$name" "$@" ${shard:+"--shard=$shard"} \
    --reporter=default --reporter=./.ci/file-times.js --reporter=json \
    --outputFile.json="$out/${name// /-}.json"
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

install_all() {
  in_background step "system packages" install_programs "${programs[@]:?}"
  step "install and build" npm ci
  local status=$?
  wait_for_background
  return $status
}

list_parts() { printf '%s\n' "${parts[@]:?}" ${full_parts[@]+"${full_parts[@]}"}; }

# Accepts a listed part, or the name of a sharded part without its shard.
is_part() {
  local part
  for part in $(list_parts); do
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

# Prints the summary and exits, with a non-zero status if a step has failed.
finish() {
  printf '\n=== Steps\n'
  cat "$out/steps.txt"
  printf '%5d s  total\n' "$SECONDS"
  if [ -f "$out/files.txt" ]; then
    sort -rn -o "$out/files.txt" "$out/files.txt"
    printf '\n=== Slowest files, from %s\n%s\n\n' "$out/files.txt" "$(head -n 20 "$out/files.txt")"
  fi
  node .ci/sum-results.js "$out"
  exit
}

# On one machine, a part is fastest without shards.
merge_shards() { cut -d: -f1 | uniq; }

main() {
  local part shard='' chosen=("$@")
  case $* in
  --list) list_parts && return ;;
  full) read -rd '' -a chosen < <(list_parts | merge_shards) ;;
  '') read -rd '' -a chosen < <(printf '%s\n' "${parts[@]}" | merge_shards) ;;
  esac
  for part in "${chosen[@]}"; do
    is_part "$part" && continue
    printf 'Unknown part "%s".\nUsage: %s [full | --list | part...]\nParts: %s\n' \
      "$part" "$0" "$(list_parts | xargs)" >&2
    return 2
  done
  rm -rf "$out"
  mkdir -p "$out"
  install_all && run_parts "${chosen[@]}"
  finish
}
