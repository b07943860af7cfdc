#!/usr/bin/env bash
# Usage: build.sh DIRECTORY OS/ARCH...
#
# Builds the files of a release and replaces those of an earlier run. "make release" calls it. No file may depend
# on the time, the user or the path of the clone (docs/start/install.md).
set -euo pipefail
umask 022
mkdir -p "$1"
out=$(realpath "$1")
shift
rm -f "$out"/SHA256SUMS "$out"/penstock{,-connect,-jepsen}_*
cd "$(dirname "$0")/../.."
here=$PWD/deploy/release
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

go=${GO:-go}
version=$(cat VERSION)
revision=$(git describe --always --abbrev=40 --exclude '*' --dirty 2>/dev/null || echo unknown)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 1)}
export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
export CGO_ENABLED=0 GOFLAGS="-trimpath -gcflags=all=-dwarf=false" GOAMD64=v1 GOARM64=v8.0

# The functions below work on the platform in $os and $arch. Its files are named $name.*, and $tmp is its own.

# Go's own VCS stamp is off, because it depends on the tags in the clone.
compile() {
	GOOS=$os GOARCH=$arch "$go" -C "$1" build -buildvcs=false \
		-ldflags "-s -w -X main.version=$version -X main.revision=$revision" -o "$2" .
	"$go" version -m -json "$2" |
		jq --arg name "$(basename "$2")" --arg version "$version" --arg sha256 "$(digest "$2")" \
			-f "$here/sbom.jq" >"$2.cdx.json"
}

digest() { sha256sum "$1" | cut -d ' ' -f 1; }

# Usage: archive UID TAR-ARGUMENTS...
archive() {
	tar --format=ustar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --numeric-owner --owner="$1" --group="$1" "${@:2}"
}

# Usage: package_tree ROOT UNIT-DIRECTORY
package_tree() {
	install -D -m 755 "$name" "$1/usr/bin/penstock"
	install -m 755 "$connect" "$1/usr/bin/penstock-connect"
	install -D -m 644 LICENSE "$1/usr/share/doc/penstock/copyright"
	install -d "$1$2"
	# The comment above [Unit] describes a manual installation.
	sed -n 's|/usr/local/bin/|/usr/bin/|; /^\[Unit\]/,$p' deploy/systemd/penstock.service >"$1$2/penstock.service"
}

build_deb() {
	package_tree "$tmp/deb" /lib/systemd/system
	install -D -m 755 -t "$tmp/deb/DEBIAN" "$here"/deb/{prerm,postrm}
	install -m 755 "$here/after-install.sh" "$tmp/deb/DEBIAN/postinst"
	sed "s/@VERSION@/${version/-/\~}/; s/@ARCH@/$arch/" "$here/deb/control" >"$tmp/deb/DEBIAN/control"
	dpkg-deb --root-owner-group -Zgzip -z6 --build "$tmp/deb" "$name.deb" >/dev/null
}

build_rpm() {
	local -A cpu=([amd64]=x86_64 [arm64]=aarch64)
	package_tree "$tmp/rpm" /usr/lib/systemd/system
	rpmbuild --quiet -bb --target "${cpu[$arch]}-linux" --define "_topdir $tmp/rpmbuild" --define "_dbpath $tmp/rpmdb" \
		--define "_sourcedir $here" --define "tree $tmp/rpm" --define "penstock_version ${version/-/\~}" \
		"$here/penstock.spec"
	mv "$tmp"/rpmbuild/RPMS/*/*.rpm "$name.rpm"
}

# Writes an archive for "docker load". Docker's own builder would put the current time into it.
build_image() {
	local root=$tmp/root image=$tmp/image certificates=/etc/ssl/certs/ca-certificates.crt
	install -d "$image" "$root"/var/lib/{penstock,penstock-dlq}
	install -D -m 755 "$name" "$root/usr/local/bin/penstock"
	install -m 755 "$connect" "$root/usr/local/bin/penstock-connect"
	install -D -m 644 "$certificates" "$root$certificates"
	archive 0 -C "$root" -cf "$image/layer.tar" etc usr
	archive 65532 -C "$root" -rf "$image/layer.tar" var
	jq --raw-input --slurp --arg version "$version" --arg revision "$revision" --arg arch "$arch" \
		--arg layer "$(digest "$image/layer.tar")" -f "$here/image.jq" Dockerfile >"$image/config.json"
	jq -n --arg tag "penstock:$version" '[{Config: "config.json", RepoTags: [$tag], Layers: ["layer.tar"]}]' \
		>"$image/manifest.json"
	archive 0 -C "$image" -cf - config.json layer.tar manifest.json | gzip -n >"$name.image.tar.gz"
}

for platform; do
	echo "building $version ($revision) for $platform"
	os=${platform%/*} arch=${platform#*/}
	name=$out/penstock_${version}_${os}_$arch tmp=$work/$os-$arch
	connect=$out/penstock-connect_${version}_${os}_$arch
	compile ./cmd/penstock "$name"
	compile ./connect/cmd/penstock-connect "$connect"
	[ "$os" = linux ] || continue
	compile ./jepsen "$out/penstock-jepsen_${version}_${os}_$arch"
	build_deb
	build_rpm
	build_image
done

install -m 644 LICENSE "$out"
cd "$out"
sha256sum LICENSE penstock*_"$version"_* | tee SHA256SUMS
