# scripts/package.sh defines `version`, and `stage`: the staging directory.
#
# If one transaction replaces the package etcd, rpm runs our pre and post, then the removal of etcd, which stops and disables the
# service, and last our posttrans.

# The rpm of CentOS 7 cannot read zstd. With `fast`, the payload is not compressed.
%global _binary_payload w%{?fast:0}%{!?fast:6}.gzdio
%global _build_id_links none
%global __os_install_post %{nil}
%global debug_package %{nil}

Name: quorate
Version: %{version}
Release: 1
Summary: A key-value store compatible with etcd
License: Apache-2.0
AutoReqProv: no
Requires(pre): shadow-utils
Provides: etcd
# Not Obsoletes: with that, an update from a repository would replace etcd without asking.
Conflicts: etcd

%description
Quorate serves the clients of etcd, and has etcd's options, addresses and tools.
This package contains the server, its tools, and the service etcd, which reads /etc/etcd/etcd.conf.

%install
cd %{stage}
mkdir -p %{buildroot}/usr
cp -a bin share %{buildroot}/usr
cd %{buildroot}
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
rm usr/share/quorate/etcd.service usr/share/quorate/etcd.conf usr/share/quorate/00-etcd-debian.conf usr/share/doc/quorate/changelog.Debian.gz
install -D -m 0644 %{stage}/etcd.service usr/lib/systemd/system/etcd.service
install -D -m 0644 %{stage}/quorate-agent.service usr/lib/systemd/system/quorate-agent.service
install -D -m 0644 %{stage}/quorate-leave.service usr/lib/systemd/system/quorate-leave.service
install -D -m 0644 %{stage}/quorate-template.service usr/lib/systemd/system/quorate-template.service
install -D -m 0644 %{stage}/etcd.conf etc/etcd/etcd.conf
install -D -m 0644 %{stage}/LICENSE usr/share/licenses/quorate/LICENSE

%files
%defattr(0644, root, root, 0755)
%attr(0755, root, root) /usr/bin/quorate
/usr/bin/etcd*
/usr/lib/systemd/system/etcd.service
/usr/lib/systemd/system/quorate-agent.service
/usr/lib/systemd/system/quorate-leave.service
/usr/lib/systemd/system/quorate-template.service
/usr/share/quorate
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/man/man1/*
%doc /usr/share/doc/quorate
%doc /usr/share/licenses/quorate
%dir /etc/etcd
%config(noreplace) /etc/etcd/etcd.conf

%pre
# State for posttrans.
found=/var/lib/quorate
rm -rf $found
mkdir -p $found
if [ "$1" = 1 ]; then
    # The unit may also come from "quorate install".
    unit=/usr/lib/systemd/system/etcd.service
    [ ! -e $unit ] || grep -q '^Description=Quorate' $unit || touch $found/replaces-etcd
    [ -e /etc/etcd/etcd.conf ] || touch $found/had-no-options
    if systemctl --quiet is-enabled etcd.service 2>/dev/null; then
        touch $found/was-enabled
    fi
fi
grep -qs '^ETCD_AUTO_COMPACTION_RETENTION=' /etc/etcd/etcd.conf || touch $found/had-no-retention
case $(systemctl is-active etcd.service 2>/dev/null) in
    active | activating | reloading) touch $found/was-running ;;
esac

%posttrans
. /usr/share/quorate/service.sh
found=/var/lib/quorate
prepare_service
# rpm has replaced an unedited or missing file with the one for new members.
if [ -e $found/had-no-retention ] && ! { [ -e $found/had-no-options ] && is_new_member; }; then
    keep_all_history /etc/etcd/etcd.conf
fi
# An earlier removal saved the member's configuration as .rpmsave, and its data is still there.
if [ -e $found/had-no-options ] && [ -f /etc/etcd/etcd.conf.rpmsave ]; then
    mv /etc/etcd/etcd.conf /etc/etcd/etcd.conf.rpmnew
    mv /etc/etcd/etcd.conf.rpmsave /etc/etcd/etcd.conf
    grep -q 'quorate check-config' /etc/etcd/etcd.conf || touch $found/replaces-etcd
    echo "Restored /etc/etcd/etcd.conf from /etc/etcd/etcd.conf.rpmsave."
fi
[ ! -e $found/replaces-etcd ] || add_drop_ins 00-etcd-access.conf
[ ! -e $found/was-enabled ] || systemctl --quiet enable etcd.service
if has_systemd; then
    systemctl daemon-reload
    restart_agent
    [ ! -e $found/was-running ] || restart_service
fi
rm -rf $found

%preun
if [ "$1" = 0 ]; then
    systemctl --quiet --no-reload disable etcd.service || true
    systemctl --quiet --no-reload disable quorate-agent.service quorate-template.service || true
    [ ! -d /run/systemd/system ] || systemctl stop etcd.service quorate-agent.service quorate-template.service || true
    ! rm /etc/systemd/resolved.conf.d/quorate.conf 2>/dev/null || systemctl try-restart systemd-resolved.service || true
fi

%postun
# The data in /var/lib/etcd and the user "etcd" stay.
if [ "$1" = 0 ]; then
    rm -f /etc/systemd/system/etcd.service.d/00-etcd-access.conf
    rmdir /etc/systemd/system/etcd.service.d 2>/dev/null || true
    [ ! -d /run/systemd/system ] || systemctl daemon-reload || true
fi
