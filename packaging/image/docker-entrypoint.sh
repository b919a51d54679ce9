#!/bin/sh
# Accepts the commands and variables that are written for the images of Redis, Redis Stack and Valkey.
set -euf

case ${1:-} in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac

# As in those images, other users of a volume's host cannot read the files, unless the container has a mask of its own.
if [ "$(umask)" = 0022 ]; then
  umask 0077
fi

case ${1##*/} in
redis-server | valkey-server) ;;
*) exec "$@" ;;
esac

# shellcheck disable=SC2086 # Each variable holds several arguments.
set -- "$@" ${REDIS_ARGS:-} ${REDIS_EXTRA_FLAGS:-} ${VALKEY_EXTRA_FLAGS:-}

# Returns whether any argument can give the server a password. The first one, unless it is a flag, is a configuration.
may_set_password() {
  case " $* " in
  *' --requirepass '* | *' --aclfile '* | *' --user '* | *' --include '*) return 0 ;;
  '  ' | ' --'*) return 1 ;;
  esac
}

refuse() {
  echo "This image does not read $1, so the server would have no password." >&2
  echo "Give the container the command 'redis-server --requirepass PASSWORD' or 'redis-server FILE.conf', or remove $1." >&2
  exit 1
}

# The images of Bitnami and of Redis Stack take passwords from these places.
if ! (shift && may_set_password "$@"); then
  for variable in REDIS_PASSWORD REDIS_PASSWORD_FILE REDIS_ACLFILE VALKEY_PASSWORD VALKEY_PASSWORD_FILE VALKEY_ACLFILE; do
    eval "[ -z \"\${$variable:-}\" ]" || refuse "$variable"
  done
  [ ! -e /redis-stack.conf ] || refuse /redis-stack.conf
fi

case "${REDIS_TLS_ENABLED:-}${VALKEY_TLS_ENABLED:-} $*" in
*' --tls-port '* | *.conf*) ;;
yes* | true* | 1*)
  echo "This image does not read REDIS_TLS_ENABLED or VALKEY_TLS_ENABLED: pass --tls-port and the other directives of TLS." >&2
  exit 1
  ;;
esac

if [ "$(id -u)" -eq 0 ]; then
  # A volume may belong to root. A file that is mounted read-only cannot be changed, and is no reason to stop.
  find /data ! -user redis -exec chown -h redis {} + || true
  exec /usr/bin/setpriv --reuid redis --regid redis --clear-groups "$@"
fi

exec "$@"
