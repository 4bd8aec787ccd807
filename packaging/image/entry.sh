#!/bin/sh
# Entry point of the container image. It is installed as /home/app, as in the upstream WuKongIM images, because compose
# files and charts for those images refer to this path, its options and its volume.
#
# If it runs as root, it makes the user wukongim the owner of the volume and starts the server as that user. If it runs
# as any other user, it changes neither the ownership nor the user.
set -eu

volume=/root/wukongim

[ "$(id -u)" = 0 ] || exec wukongim run "$@"

# Ignore errors, because the owner of a file that is mounted read-only cannot be changed.
find "$volume" ! -user wukongim -exec chown -h wukongim:wukongim {} + 2>/dev/null || true
# shellcheck disable=SC2016  # The inner shell expands $@.
exec su -p -s /bin/sh -c 'exec wukongim run "$@"' -- wukongim sh "$@"
