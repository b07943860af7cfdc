// Command penstock-connect is the plugin with Penstock's own connectors. A node finds it beside its own binary, and
// starts one process for each source and emitter.
package main

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"

	"penstock/connect/kafka"
	"penstock/connect/nats"
	"penstock/connect/postgres"
	"penstock/connect/s3"
	"penstock/connect/sqs"
	"penstock/plugin"
)

// These variables are set at build time.
var version, revision = "dev", "unknown"

// A binary from "go install" gets no flags for the linker, but Go records the version of its module. Only a downloaded
// module has a checksum. In a clone Go makes up a version from the history, which is no release.
func init() {
	info, ok := debug.ReadBuildInfo()
	if ok && version == "dev" && info.Main.Sum != "" {
		version = strings.TrimPrefix(info.Main.Version, "v")
	}
}

var connectors = map[string]plugin.Connector{
	"kafka":    {Source: kafka.Source{}, Sink: kafka.Sink{}},
	"nats":     {Source: nats.Source{}, Sink: nats.Sink{}},
	"postgres": {Source: postgres.Source{}, Sink: postgres.Sink{}},
	"s3":       {Sink: s3.Sink{}},
	"sqs":      {Source: sqs.Source{}, Sink: sqs.Sink{}},
}

const usage = `penstock-connect has the connectors of Penstock. Install it beside penstock: the node starts it.

  penstock-connect version     print the version
  penstock connector check     try a connector's configuration
`

func main() {
	if len(os.Args) == 1 {
		plugin.Serve(connectors)
		return
	}

	switch os.Args[1] {
	case "version", "--version":
		fmt.Printf("penstock-connect %s (%s, revision %s)\n", version, runtime.Version(), revision)
	case "help", "--help", "-h":
		fmt.Print(usage)
	default:
		fmt.Fprint(os.Stderr, usage)
		os.Exit(2)
	}
}
