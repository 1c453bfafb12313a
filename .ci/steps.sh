# What .ci/run and .ci/release are made of. Both say how long each step took, and which test files
# were the slowest. Their last line is the sum of all tests.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
export CI=true
# The output is text to be read later: no colours, no progress bars.
export NO_COLOR=1 npm_config_progress=false

out=.ci/out
rm -rf "$out"
mkdir -p "$out"

# Runs a command under a name, and notes its time and result. A step that fails stops no later one.
step() {
  local name=$1 started=$SECONDS result=ok
  shift
  printf '\n=== %s: %s\n' "$name" "$*"
  "$@" || result=FAILED
  printf '%5d s  %-7s %s\n' $((SECONDS - started)) "$result" "$name" >>"$out/steps.txt"
  [ $result = ok ]
}

# A step that runs vitest also leaves its counts and times in a file of its own.
tests() {
  local name=$1
  shift
  step "$name" "$@" --reporter=default --reporter=json --outputFile.json="$out/${name// /-}.json"
}

# Runs a function of steps beside the next steps. `its_end` waits for the function, and prints its output.
beside() {
  "$@" >"$out/beside.log" 2>&1 &
  beside_pid=$!
}
its_end() {
  wait "$beside_pid"
  local status=$?
  cat "$out/beside.log"
  return $status
}

# Installs Debian's packages, if that is possible here. Tests that lack their program are skipped, and say so.
debian_packages() {
  [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || return 0
  [ "$(dpkg-query -W -f '${db:Status-Status}\n' "$@" 2>/dev/null | grep -cx installed)" = $# ] && return
  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@" >/dev/null
}

# Installs the project, which also builds it, and the given packages of Debian. Ends the run if either fails.
install_with() {
  beside step "programs" debian_packages "$@"
  step "install and build" npm ci
  local status=$?
  its_end && [ $status = 0 ] || finish
}

finish() {
  printf '\n=== Steps\n'
  cat "$out/steps.txt"
  printf '%5d s  in all\n' "$SECONDS"
  node .ci/sum-results.js "$out"
  exit
}
