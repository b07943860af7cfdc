#!/usr/bin/env bash
# Usage: publish.sh STEP DIRECTORY
#
# Runs one step of publishing the release in DIRECTORY. Each step is a function below, and a make target with the same
# name. RELEASING.md has their order. The repository names no address, so the environment does:
#
#   ADDRESS         the repository, as HOST/OWNER/NAME
#   TAG             the tag that started the release
#   REGISTRY        the image's repository; the chart goes to REGISTRY/charts/penstock
#   REGISTRY_USER   and REGISTRY_TOKEN log in to it, if they are set
#   PYPI_NAME       the name of the Python package; without it, none is built
#   NPM_NAME        the same for the npm package
set -euo pipefail
step=$1
mkdir -p "$2"
dist=$(realpath "$2")
cd "$(dirname "$0")/../.."
servers=$PWD/bin/servers
version=$(cat VERSION)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
	echo "$step: $*" >&2
	exit 1
}

# notes prints this version's section of the changelog, with links that work outside the repository.
notes() {
	awk -v heading="## $version" '/^## / { inside = ($0 == heading); next } inside' CHANGELOG.md |
		sed -E "s|\]\(([^):]+)\)|](https://$ADDRESS/blob/v$version/\1)|g"
}

release-check() {
	: "${ADDRESS:?}" "${TAG:?}"
	[ "$TAG" = "v$version" ] || fail "the tag is $TAG, but the file VERSION has $version"
	grep -qxF "module $ADDRESS" go.mod || fail "the Go modules have another path; run: make module-path MODULE=$ADDRESS"
	[ -n "$(notes)" ] || fail "CHANGELOG.md has no text under the heading \"## $version\""
}

# The libraries in the repository are marked as private, because their names belong to whoever registers them. A copy
# gets the owner's name, and loses the mark.
release-libraries() {
	: "${ADDRESS:?}"
	rm -rf "$dist/pypi" "$dist/npm"
	[ -z "${PYPI_NAME:-}" ] || build_python
	[ -z "${NPM_NAME:-}" ] || build_npm
}

# Usage: copy_library FOLDER
copy_library() {
	git ls-files -z "client/$1" | tar -c --null -T - | tar -x -C "$work" --strip-components 1
	cp LICENSE "$work/$1"
	# The README in the repository is about installing from a clone.
	cat >"$work/$1/README.md" <<-EOF
		# Penstock

		[Send events](https://$ADDRESS/blob/v$version/docs/guides/sending.md) to [Penstock](https://$ADDRESS), and
		[verify its webhooks](https://$ADDRESS/blob/v$version/docs/guides/receiving.md).
	EOF
}

build_python() {
	copy_library python
	sed -i -e "0,/^name = .*/s||name = \"$PYPI_NAME\"\nurls = { Source = \"https://$ADDRESS\" }|" \
		-e 's|"Private :: Do Not Upload", ||' "$work/python/pyproject.toml"
	FLIT_NO_NETWORK=1 "$servers/flit/bin/flit" --ini-file "$work/python/pyproject.toml" build --no-use-vcs
	mv "$work/python/dist" "$dist/pypi"
}

# npm accepts provenance only if the package names the repository that built it.
build_npm() {
	copy_library typescript
	jq --arg name "$NPM_NAME" --arg url "git+https://$ADDRESS.git" \
		'del(.private) | .name = $name | .repository = {type: "git", url: $url, directory: "client/typescript"}' \
		client/typescript/package.json >"$work/typescript/package.json"
	mkdir "$dist/npm"
	npm pack --silent --pack-destination "$dist/npm" "$work/typescript"
}

crane() { "$servers/crane/bin/crane" "$@"; }

# open_registry sets $registry. The login goes to Docker's configuration, where Helm and the signing step find it too.
open_registry() {
	: "${REGISTRY:?}"
	registry=${REGISTRY,,} # an owner's name may have capitals, and an image's may not
	[ -z "${REGISTRY_TOKEN:-}" ] ||
		crane auth login "${registry%%/*}" --username "${REGISTRY_USER:?}" --password-stdin <<<"$REGISTRY_TOKEN"
}

# Usage: report REPOSITORY
# Gives the workflow the name and the digest to sign.
report() {
	local digest
	digest=$(crane digest "$1:$version")
	printf 'name=%s\ndigest=%s\n' "$1" "$digest" | tee -a "${GITHUB_OUTPUT:-/dev/null}"
}

# There is no tag "latest", because the nodes of a cluster must not change their version at a restart.
publish-image() {
	local archive arch platforms=()
	open_registry
	for archive in "$dist/penstock_${version}"_linux_*.image.tar.gz; do
		arch=${archive##*_linux_}
		arch=${arch%%.*}
		gunzip <"$archive" >"$work/image.tar"
		crane push "$work/image.tar" "$registry:$version-$arch"
		platforms+=(--manifest "$registry:$version-$arch")
	done
	crane index append --docker-empty-base "${platforms[@]}" --tag "$registry:$version"
	report "$registry"
}

# The published chart has the published image as its default.
publish-chart() {
	local digest
	open_registry
	digest=$(crane digest "$registry:$version")
	cp -r deploy/helm/penstock "$work/chart"
	sed -i "s|^image: .*|image: $registry:$version@$digest|" "$work/chart/values.yaml"
	"$servers/helm/bin/helm" package "$work/chart" --version "$version" --app-version "$version" --destination "$work"
	# HELM_PUSH_FLAGS=--plain-http is for a registry without TLS.
	"$servers/helm/bin/helm" push ${HELM_PUSH_FLAGS:+"$HELM_PUSH_FLAGS"} "$work/penstock-$version.tgz" "oci://$registry/charts"
	report "$registry/charts/penstock"
}

# Go finds the version of a module in a subfolder by a tag with that folder's name.
#
# "go install" rejects a module that has replace lines, with which a clone finds its own libraries. So the two programs
# are tagged on a commit beside the branch, where they require the released libraries instead. The release's own tag
# keeps those lines, so there the server also becomes a module of its own.
publish-modules() {
	local module split core programs
	module=$(git show HEAD:go.mod | sed -n 's/^module //p')

	# The commits are made without the working tree. They have the release's time, so a second run makes the same ones.
	export GIT_INDEX_FILE=$work/index TZ=UTC
	export GIT_{AUTHOR,COMMITTER}_{NAME=Penstock,EMAIL=,DATE="$(git log -1 --format='@%ct +0000')"}
	git read-tree HEAD

	with_released_libraries go.mod | stage go.mod
	with_released_libraries connect/go.mod | stage connect/go.mod
	with_released_libraries go.mod | sed "s|^module .*|&/cmd/penstock|" | stage cmd/penstock/go.mod
	split=$(git commit-tree -p HEAD -m "release: make the server a module" "$(git write-tree)")

	# The server takes its other packages from that first commit, because under the release's tag the root module
	# contains cmd/penstock too, and Go would find the package twice.
	core=v0.0.0-$(git log -1 --format=%cd --date=format-local:%Y%m%d%H%M%S "$split")-${split:0:12}
	{ git show "$split:cmd/penstock/go.mod" && printf '\nrequire %s %s\n' "$module" "$core"; } | stage cmd/penstock/go.mod
	programs=$(git commit-tree -p "$split" -m "release: the programs of $version, for go install" "$(git write-tree)")

	git push --atomic origin "HEAD:refs/tags/"{client,plugin}"/v$version" "$programs:refs/tags/"{cmd/penstock,connect}"/v$version"
}

# Usage: with_released_libraries GO-MOD
# Prints the file with this release's version for client and plugin, and without their replace lines.
with_released_libraries() {
	git show "HEAD:$1" | sed -E -e '/^replace [^ ]+ => \./d' -e "s#(/(client|plugin)) v0\.0\.0\$#\1 v$version#"
}

# Usage: stage FILE <CONTENT
stage() {
	git update-index --add --cacheinfo "100644,$(git hash-object -w --stdin),$1"
}

publish-npm() {
	npm publish --access public "$dist"/npm/*.tgz
}

# gh keeps the release a draft until all files are there.
publish-files() {
	: "${ADDRESS:?}"
	local files
	notes >"$work/notes.md"
	cd "$dist"
	sha256sum --check --quiet SHA256SUMS
	mapfile -t files < <(awk '{ print $2 }' SHA256SUMS)
	"$servers/gh/bin/gh" release create "v$version" --repo "$ADDRESS" --title "Penstock $version" \
		--notes-file "$work/notes.md" SHA256SUMS "${files[@]}"
}

"$step"
