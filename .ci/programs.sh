# shellcheck shell=bash
# Installs the programs that tests need and npm does not provide. They are named by Debian package.

runs() { "$1" --version >/dev/null 2>&1; }

# Looks where the tests look. Being on PATH is not enough: Ubuntu's chromium-browser is a stub that
# only tells you to install a snap.
has_program() {
  case $1 in
  pgbouncer) runs "${TEST_PGBOUNCER:-pgbouncer}" || runs "${TEST_PGBOUNCER:-/usr/sbin/pgbouncer}" ;;
  chromium) runs chromium || runs chromium-browser || runs google-chrome ;;
  rabbitmq-server) [ -x /usr/lib/rabbitmq/bin/rabbitmq-server ] ;;
  *) command -v "$1" >/dev/null ;;
  esac
}

# Never asks for a password.
apt_get() {
  local command=(env DEBIAN_FRONTEND=noninteractive apt-get -qq -y "$@")
  if [ "$(id -u)" = 0 ]; then "${command[@]}"; else sudo -n "${command[@]}"; fi
}

# Installs the given programs unless they are present. Fails if one is still missing afterwards.
install_programs() {
  local program missing=() status=0
  for program in "$@"; do has_program "$program" || missing+=("$program"); done
  [ ${#missing[@]} = 0 ] && return
  apt_get update && apt_get install "${missing[@]}" >/dev/null
  for program in "${missing[@]}"; do
    has_program "$program" && continue
    echo "$program is missing. Install it, or run this script where apt-get works as root or with passwordless sudo." >&2
    status=1
  done
  return $status
}
