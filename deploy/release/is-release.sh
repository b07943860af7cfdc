#!/bin/sh
# Succeeds if the current directory is an unchanged checkout of the release that the file VERSION names. The Makefile
# gives every other build a version that ends in -dev.REVISION.
exec 2>/dev/null
version=$(cat VERSION)

changes=$(git status --porcelain --untracked-files=normal) || exit 1
[ -z "$changes" ] || exit 1

if tagged=$(git rev-parse --verify "refs/tags/v$version^{commit}"); then
	[ "$tagged" = "$(git rev-parse HEAD)" ]
	exit
fi

# Without the tag, the release is the commit that took "(unreleased)" off the changelog's heading.
before=$(git show HEAD^:./CHANGELOG.md) || exit 1
grep -qxF "## $version" CHANGELOG.md && ! printf '%s\n' "$before" | grep -qxF "## $version"
