#!/bin/sh
# Accepts the commands that are written for the images of Redis and Valkey.
set -eu

case ${1:-} in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac

case $(id -u):$1 in
0:redis-server | 0:valkey-server)
  # A volume may belong to root. A file that is mounted read-only cannot be changed, and is no reason to stop.
  find /data ! -user redis -exec chown -h redis {} + || true
  exec /usr/bin/setpriv --reuid redis --regid redis --clear-groups "$@"
  ;;
esac

exec "$@"
