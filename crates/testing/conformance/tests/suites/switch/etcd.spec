# Stands in for the package etcd of CentOS 7: the real programs of that release, at its paths, with its unit and with what the macros
# of its systemd put into the scripts.
%global _binary_payload w0.ufdio
%global _build_id_links none
%global __os_install_post %{nil}

Name: etcd
Version: 3.3.11
Release: 2
Summary: etcd
License: Apache-2.0
AutoReqProv: no

%description

%install
cd %{buildroot}
mkdir -p usr/bin usr/lib/systemd/system etc/etcd var/lib/etcd
cp /etcd-3.3/etcd* usr/bin
cat >etc/etcd/etcd.conf <<'END'
ETCD_DATA_DIR="/var/lib/etcd/default.etcd"
ETCD_LISTEN_CLIENT_URLS="http://localhost:2379"
ETCD_NAME="default"
ETCD_ADVERTISE_CLIENT_URLS="http://localhost:2379"
END
cat >usr/lib/systemd/system/etcd.service <<'END'
[Service]
Type=notify
WorkingDirectory=/var/lib/etcd/
EnvironmentFile=-/etc/etcd/etcd.conf
User=etcd
ExecStart=/usr/bin/etcd
Restart=on-failure

[Install]
WantedBy=multi-user.target
END

%files
/usr/bin/*
/usr/lib/systemd/system/etcd.service
%config(noreplace) /etc/etcd
%dir %attr(-, etcd, etcd) /var/lib/etcd

%pre
getent passwd etcd >/dev/null || useradd -r -U -d /var/lib/etcd etcd

%post
[ $1 != 1 ] || systemctl --quiet disable etcd.service

%preun
if [ $1 = 0 ]; then
    systemctl --quiet --no-reload disable etcd.service
    systemctl stop etcd.service
fi

%postun
systemctl daemon-reload
