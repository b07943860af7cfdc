# build.sh defines penstock_version and tree. The binary is already built and must not be changed.
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio
%global _buildhost reproducible
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: penstock
Version: %{penstock_version}
Release: 1
Summary: Durable event delivery
License: Apache-2.0
AutoReqProv: no
Requires(post): /usr/sbin/useradd, /usr/sbin/groupadd, coreutils
Recommends: ca-certificates

%description
Penstock accepts events over HTTP, stores them on a majority of its nodes,
and delivers them with retries, dead letters and audited replay.

%install
cp -a %{tree}/. %{buildroot}

%post -f %{_sourcedir}/after-install.sh

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
	systemctl disable --now penstock.service
fi

%postun
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
fi

%files
%defattr(-,root,root,-)
/usr/bin/penstock
/usr/bin/penstock-connect
/usr/lib/systemd/system/penstock.service
/usr/share/doc/penstock
