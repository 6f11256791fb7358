# scripts/package.sh defines `version`, and `stage`: the staging directory. The scripts are those of the .deb.

%global _binary_payload w6.gzdio

Name: etcdctl-v2
Version: %{version}
Release: 1
Summary: Makes the v2 API the default of Quorate's etcdctl
License: Apache-2.0
BuildArch: noarch
# It does not require quorate: dnf would then refuse to swap that for etcd.

%description
Sets ETCDCTL_API=2 in /etc/etcd/etcdctl.conf, for scripts that were written for etcd 3.2 and 3.3.

%files

%post -f %{stage}/etcdctl-v2/deb/postinst

%postun -f %{stage}/etcdctl-v2/deb/postrm
