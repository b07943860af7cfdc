// Package helm embeds the Helm chart, so that the Kubernetes drill installs the chart of its own version.
package helm

import "embed"

// Files holds the chart in the directory "penstock".
//
//go:embed all:penstock
var Files embed.FS
