#!/usr/bin/env bash
# Rewrites the generated files. Each is written by the test that otherwise checks that it is current.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}

run() { "$go" test -vet=off -count=1 "$1" -run "${@:2}"; }

# Later steps embed the files of earlier ones.
"$go" generate ./internal/expr
run ./internal/spec/specfile '^TestGenerated' -update
run ./node/config SettingsDocument -update-settings
run ./node/diagnose AlertRules -update
run ./node/api 'OpenAPI|AccessDocument|ResponsesKeep' -update
run ./node MetricsDocument -update
run ./cmd/penstock 'CommandsDocument|SchemasInTheRepository' -update
