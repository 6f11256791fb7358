# Tells rpm about the programs that a Debian machine has outside of rpm's database.
Name: base
Version: 1
Release: 1
Summary: base
License: Apache-2.0
Provides: /bin/sh shadow-utils

%description

%files
