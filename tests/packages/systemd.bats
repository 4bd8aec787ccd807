#!/usr/bin/env bats
# Installs the packages in DIST in a container with a minimal Debian, no compiler, and systemd as process 1.
# DEBIAN_ROOT is a tar file with that system.

load container

config=/etc/wukongim/wukongim.yaml

setup_file() {
    local next=$BATS_FILE_TMPDIR/next
    dpkg-deb --raw-extract "$DIST"/*.deb "$next"
    sed -i '/^Version:/s/$/+next/' "$next/DEBIAN/control"
    dpkg-deb -Znone --build "$next" "$next.deb"
}

setup() {
    mkdir -p "$bundle/rootfs/packages"
    tar -xf "$DEBIAN_ROOT" -C "$bundle/rootfs" --numeric-owner --exclude='./dev/*'
    cp "$DIST"/*.{deb,tar.gz} "$DIST/SHA256SUMS" "$BATS_FILE_TMPDIR/next.deb" "$bundle/rootfs/packages/"
    echo localhost >"$bundle/rootfs/etc/hostname"
    echo '127.0.0.1 localhost' >"$bundle/rootfs/etc/hosts"
    # Mask the units that would configure the kernel or use a terminal.
    for unit in systemd-{sysctl,binfmt,modules-load,random-seed,pstore,remount-fs}.service getty.target timers.target \
        proc-sys-fs-binfmt_misc.automount sys-kernel-{config,debug,tracing}.mount systemd-journald-audit.socket \
        {sys-fs-fuse-connections,dev-hugepages}.mount; do
        ln -sf /dev/null "$bundle/rootfs/etc/systemd/system/$unit"
    done
    runc spec --bundle "$bundle"
    configure_container '.process.args = ["/lib/systemd/systemd"] | .process.cwd = "/packages"
        | .process.env += ["container=runc"]
        | (.mounts[] | select(.type == "cgroup") | .options) -= ["ro"]
        | .mounts += [{destination: "/run", type: "tmpfs", source: "tmpfs", options: ["mode=755"]}]'
    start_container SYS_ADMIN SETPCAP SYS_CHROOT
    eventually inside 'systemctl is-active multi-user.target'
}

teardown() {
    inside 'journalctl --unit wukongim --lines 60 --no-pager' || true
    remove_container
}

install_deb() { inside 'apt-get install -y ./wukongim_*.deb'; }
send_message() { inside 'echo hello | wukongim chat --register --uid alice --to bob'; }
assert_message_stored() { prints 'wukongim chat --register --uid bob --to alice' 'alice (seq 1): hello'; }
main_pid() { inside 'systemctl show --property MainPID --value wukongim'; }

# Prints the shell code blocks of the document $1 that contain the text $2.
code_block() {
    awk -v RS='```' -v text="$2" 'NR % 2 == 0 && sub(/^sh\n/, "") && index($0, text)' "$repository/$1"
}

@test "the README leads from the .deb to a delivered message" {
    run ! inside 'command -v cc || command -v cargo'
    commands=$(code_block README.md .deb)
    [ "$commands" = "$(code_block README.zh-CN.md .deb)" ]
    inside 'useradd ann; echo "ann ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/ann'
    echo "$commands" >"$bundle/rootfs/readme.sh"
    started=$SECONDS
    prints 'runuser -u ann -- sh -e /readme.sh' 'alice (seq 1): hello'
    echo "# from the .deb to the message: $((SECONDS - started)) s" >&3
}

@test "the guide installs the archive" {
    inside "$(code_block docs/operations/operating.md configure.sh)"
    send_message
    assert_message_stored
}

@test "a new installation rejects everyone who has no token" {
    install_deb
    run -2 inside 'wukongim chat --uid alice --to bob --token guess'
    [[ $output = *'rejected this token'* ]]
    run -2 inside 'wukongim chat --uid anyone___vstr --to bob'
    prints 'wukongim config' ' strict: true'
    prints 'curl -si http://127.0.0.1:5001/varz' ' 401 '
    prints "stat -c '%a %U:%G' $config" '640 root:wukongim'
    prints "stat -c '%a %U' /var/lib/wukongim" '700 wukongim'
    prints "stat -c %U /proc/$(main_pid)" wukongim
    run ! inside 'runuser -u nobody -- wukongim hooks'
    token=$(inside "grep -oE '[0-9a-f]{64}' $config")
    run -1 inside "journalctl | grep $token"
}

@test "systemctl start fails if the server does" {
    install_deb
    inside "systemctl stop wukongim; cp $config /valid.yaml; echo 'addr: nonsense' >>$config"
    run -1 inside 'systemctl start wukongim'

    inside "cp /valid.yaml $config; systemd-run --unit occupant --socket-property ListenStream=0.0.0.0:5100 true"
    run -1 inside 'systemctl start wukongim'

    inside 'systemctl stop occupant.socket wukongim; systemctl start wukongim; curl -fs http://127.0.0.1:5001/readyz'
}

@test "the service reloads, and restarts after SIGKILL with its data" {
    install_deb
    send_message
    pid=$(main_pid)
    inside 'systemctl reload wukongim'
    eventually prints "journalctl _PID=$pid" reload
    inside "kill -KILL $pid"
    eventually assert_message_stored
}

@test "commands find the installed configuration and data" {
    install_deb
    inside "sed -i s/:5001/:7001/ $config; printf 'addr: :7100\nsearch.on: true\n' >>$config"
    inside 'systemctl restart wukongim'
    send_message
    prints 'wukongim config' 'dataDir: "/var/lib/wukongim"'
    inside 'wukongim cluster status; wukongim hooks; wukongim search status; wukongim backup /backups; wukongim stop'
    prints 'wukongim check-data' 'No problems found'
    # The service must be able to use the files that root creates here.
    inside 'find /var/lib/wukongim -mindepth 1 -delete; wukongim restore /backups; systemctl restart wukongim'
    assert_message_stored
}

@test "an upgrade restarts a standalone server, and keeps its configuration and data" {
    install_deb
    send_message
    pid=$(main_pid)
    inside "cp $config /before.yaml; apt-get install -y ./next.deb; cmp $config /before.yaml"
    [ "$(main_pid)" != "$pid" ]
    assert_message_stored
}

@test "a cluster node starts without its peers, and an upgrade does not restart it" {
    install_deb
    inside "systemctl stop wukongim; rm -r /var/lib/wukongim
        sed s/10.0.0/127.0.0/g /usr/share/doc/wukongim/packaging/wukongim-cluster.yaml >>$config
        echo 'cluster.secret: a-secret-for-this-test' >>$config
        systemctl start wukongim"
    eventually prints 'systemctl show --property StatusText wukongim' 'waiting for'
    pid=$(main_pid)
    prints 'apt-get install -y ./next.deb' 'one node at a time'
    [ "$(main_pid)" = "$pid" ]
}

@test "the start of a cluster node fails if its database cannot be opened" {
    install_deb
    inside "echo 'cluster.secret: a-secret-for-this-test' >>$config; systemctl restart wukongim"
    eventually prints 'systemctl show --property StatusText wukongim' 'wukongim init --data-dir'
    inside 'wukongim init'
    eventually prints 'systemctl show --property StatusText wukongim' 'started as a cluster node'
    inside "systemctl stop wukongim
        find /var/lib/wukongim -name CURRENT -exec truncate --size 1 {} +"
    run -1 inside 'systemctl start wukongim'
}

@test "removal stops the server, and even a purge keeps the data" {
    install_deb
    send_message
    inside "apt-get remove -y wukongim; cp $config /before.yaml; test ! -e /proc/$(main_pid)"
    inside 'touch /etc/wukongim/secrets.env; apt-get purge -y wukongim; test ! -e /etc/wukongim'
    install_deb
    # Each installation has its own token.
    run -1 inside "cmp $config /before.yaml"
    assert_message_stored
}
