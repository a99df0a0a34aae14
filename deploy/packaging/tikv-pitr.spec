# Repacks the tar archive of a release. scripts/release/assemble defines package_version and archive.
Name: tikv-pitr
Version: %{package_version}
Release: 1
Summary: Point-in-time recovery for TiKV
License: Apache-2.0
Requires: ca-certificates
Requires(pre): /usr/sbin/useradd
# rpmbuild makes the package require the owners of its files.
Provides: group(tikv-pitr)
Provides: user(tikv-pitr)

# The files stay as they are in the other packages.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# The rpm of RHEL 7 and Amazon Linux 2 cannot read zstd.
%global _binary_payload w6.gzdio
# The same input gives the same bytes.
%global _buildhost reproducible
%global use_source_date_epoch_as_buildtime 1
%global build_mtime_policy clamp_to_source_date_epoch
%global source_date_epoch_from_changelog 0

%description
Continuously backs up a TiKV cluster to a directory or a bucket, and restores
it into a new cluster as of any chosen second. Works with or without TiDB.

%install
mkdir -p %{buildroot}/usr %{buildroot}/etc %{buildroot}/var/lib/tikv-pitr
cd %{buildroot}
tar -xf "%{archive}" -C usr --strip-components=1
mv usr/share/doc/tikv-pitr/examples etc/tikv-pitr
sed -i 's|=/usr/local/bin/|=/usr/bin/|' usr/lib/systemd/system/tikv-pitr.service

%pre
getent passwd tikv-pitr >/dev/null ||
  useradd --system --user-group --home-dir /var/lib/tikv-pitr --no-create-home --shell /sbin/nologin --comment 'TiKV log' tikv-pitr

%post
# The service is not enabled, because its configuration has to be written first.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
  if [ "$1" -gt 1 ]; then systemctl try-restart tikv-pitr.service || :; fi
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl disable --now tikv-pitr.service || :; fi

%postun
# Archives in /var/lib/tikv-pitr are not removed, nor is the account that owns them.
if [ "$1" = 0 ]; then
  rm -rf /var/lib/tikv-pitr/.cache
  rmdir /var/lib/tikv-pitr 2>/dev/null || :
  if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi
fi

%files
%defattr(-, root, root)
/usr/bin/tikv-pitr
/usr/lib/systemd/system/tikv-pitr.service
/usr/share/bash-completion/completions/tikv-pitr
/usr/share/fish/vendor_completions.d/tikv-pitr.fish
/usr/share/zsh/site-functions/_tikv-pitr
/usr/share/tikv-pitr
%doc /usr/share/doc/tikv-pitr
%doc /usr/share/man/man1/*
# systemd 219 ignores StateDirectory.
%dir %attr(2770, tikv-pitr, tikv-pitr) /var/lib/tikv-pitr
%dir %attr(0750, root, tikv-pitr) /etc/tikv-pitr
%config(noreplace) /etc/tikv-pitr/tikv-pitr.toml
%config(noreplace) %attr(0600, root, root) /etc/tikv-pitr/credentials.env
