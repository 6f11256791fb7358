# shellcheck shell=sh
# Functions shared by the .deb and .rpm scripts. All of them work with systemd 219.

drop_ins=/etc/systemd/system/etcd.service.d

has_systemd() { [ -d /run/systemd/system ]; }

# Whether a directory exists, and is more than the root of a new file system, which belongs to root.
is_in_use() {
    [ -d "$1" ] && { [ -z "$(find "$1" -maxdepth 0 -type d -user root)" ] || [ -n "$(find "$1" -mindepth 1 -maxdepth 1 ! -name lost+found)" ]; }
}

# The user and the directories of an earlier installation stay as they are. systemd before 235 does not create directories.
prepare_service() {
    getent group etcd >/dev/null || groupadd --system etcd
    getent passwd etcd >/dev/null ||
        useradd --system --gid etcd --home-dir /var/lib/etcd --no-create-home --shell /usr/sbin/nologin --comment "etcd and Quorate" etcd
    is_in_use /var/lib/etcd || install -d -m 0700 -o etcd -g etcd /var/lib/etcd
    is_in_use /var/log/etcd || install -d -m 0750 -o etcd -g etcd /var/log/etcd
    is_in_use /var/lib/quorate-agent || install -d -m 0700 -o etcd -g etcd /var/lib/quorate-agent
    [ -d /etc/etcd/services.d ] || install -d -m 0755 /etc/etcd/services.d
    [ -d /etc/etcd/templates.d ] || install -d -m 0755 /etc/etcd/templates.d
}

# Whether no member has run on this host.
is_new_member() {
    [ ! -e /var/lib/quorate/replaces-etcd ] && [ ! -f /etc/systemd/system/etcd.service ] &&
        [ -z "$(find /var/lib/etcd/ -mindepth 1 -maxdepth 1 ! -name lost+found)" ]
}

# Turns compaction off in a default etcd.conf, because the clients of an existing member may rely on its history.
keep_all_history() {
    line='^ETCD_AUTO_COMPACTION_RETENTION="1h"$'
    ! grep -qs "$line" "$1" || sed -i "s/$line/#ETCD_AUTO_COMPACTION_RETENTION=\"0\"/" "$1"
}

# Restarts the agent and the templates only if they are running.
restart_agent() { systemctl try-restart quorate-agent.service quorate-template.service || true; }

# Gives the service the settings of the package that this one replaces. A custom unit needs none.
add_drop_ins() {
    [ ! -f /etc/systemd/system/etcd.service ] || return 0
    mkdir -p "$drop_ins"
    for name; do
        [ -e "$drop_ins/$name" ] || install -m 0644 "/usr/share/quorate/$name" "$drop_ins/$name"
    done
}

is_running() {
    case $(systemctl is-active etcd.service) in
        active | activating | reloading) return 0 ;;
        *) return 1 ;;
    esac
}

# A member is ready only when a majority of its cluster runs. The installation neither waits for that nor fails without it.
restart_service() {
    status=0
    timeout 10 systemctl restart etcd.service || status=$?
    case $status in
        0) ;;
        124) echo "etcd.service is still starting: it is loading its data or waiting for other members. See: journalctl -u etcd" ;;
        *) echo "etcd.service did not start. See: journalctl -u etcd" >&2 ;;
    esac
}
