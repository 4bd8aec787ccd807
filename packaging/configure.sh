#!/bin/sh
# Creates the user and the configuration of wukongim.service, unless they exist. Run it as root. The .deb runs it too.
set -eu

config=/etc/wukongim/wukongim.yaml

getent group wukongim >/dev/null || groupadd --system wukongim
getent passwd wukongim >/dev/null ||
    useradd --system --gid wukongim --home-dir /var/lib/wukongim --no-create-home --shell /usr/sbin/nologin wukongim

if [ ! -e "$config" ]; then
    token=$(od -An -vtx1 -N32 /dev/urandom | tr -d ' \n')
    # An empty token would disable authentication.
    [ ${#token} = 64 ]
    install -d -m 755 /etc/wukongim
    install -m 600 /dev/null "$config.new"
    cat >"$config.new" <<END
# \`wukongim config\` validates this file and lists all settings. Apply changes with \`systemctl restart wukongim\`.
dataDir: /var/lib/wukongim

# Users log in with a token that your backend has registered.
tokenAuthOn: true

# Treat users as untrusted. See docs/reference/permissions.md.
access.strict: true

# The secret of the HTTP API and the console.
managerToken: $token

# If your backend runs on another host, use an address on the private network.
httpAddr: 127.0.0.1:5001

# Enable every chat feature that needs no other service. The second line opens the client API to other hosts.
#messenger: true
#clientApi.addr: 0.0.0.0:5400

# The address at which clients reach this host.
#external.ip: im.example.com
END
    sync "$config.new"
    mv "$config.new" "$config"
    echo "Created $config with a new manager token."
fi
chown root:wukongim "$config"
chmod 640 "$config"
