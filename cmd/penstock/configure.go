package main

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"penstock/fsm"
	"penstock/node"
	"penstock/node/access"
	"penstock/node/config"
)

func (a *app) configCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "config", Short: "Check a node's configuration, or print an example"})

	var settings *settingFlags
	check := &cobra.Command{
		Use:   "check FILE",
		Short: "Validate a configuration file, the PENSTOCK_ variables, and the referenced tokens and keys",
		Args:  args(cobra.ExactArgs(1)),
		Long:  "Validate a node's configuration. If the node gets settings as flags, such as --id, pass the same flags here.",
		RunE: func(cmd *cobra.Command, list []string) error {
			settings.file = list[0]
			cfg, err := settings.load(a.environ)
			if err != nil {
				return err
			}

			if err := cfg.CheckNames(cmd.Context(), net.DefaultResolver); err != nil {
				return err
			}
			if _, err := access.Open(cfg.Access(a.getenv, nil)); err != nil {
				return err
			}
			if _, err := cfg.WebhookProxy(); err != nil {
				return err
			}
			if err := (node.Options{}).CheckGossipKeys(cfg); err != nil {
				return err
			}
			if err := node.CheckTLS(cfg); err != nil {
				return err
			}

			warnings := cfg.Warnings()
			for _, w := range warnings {
				a.notef("warning: %s", w)
			}
			return a.print(map[string]any{"ok": true, "warnings": append([]string{}, warnings...)}, func(w io.Writer) { row(w, "ok") })
		},
	}
	settings = addOverrideFlags(check)

	example := &cobra.Command{
		Use:   "example",
		Short: "Print a commented configuration",
		Args:  args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			_, err := io.WriteString(a.stdout, config.Example())
			return err
		},
	}

	schema := &cobra.Command{
		Use:   "schema",
		Short: "Print the JSON Schema of a node's configuration, for editors",
		Args:  args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			_, err := a.stdout.Write(config.JSONSchema())
			return err
		},
	}

	c.AddCommand(check, example, schema)
	return c
}

// The Makefile sets these through the linker, from the file VERSION and from git.
var version, revision = "dev", ""

// A binary from "go install" gets no flags for the linker, but Go records the version of its module. Only a downloaded
// module has a checksum. In a clone Go makes up a version from the history, which is no release.
func init() {
	info, ok := debug.ReadBuildInfo()
	if ok && version == "dev" && info.Main.Sum != "" {
		version = strings.TrimPrefix(info.Main.Version, "v")
	}
}

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			v := map[string]any{
				"version":       version,
				"revision":      revision,
				"go":            runtime.Version(),
				"platform":      runtime.GOOS + "/" + runtime.GOARCH,
				"feature_level": fsm.FeatureLevel,
			}
			return a.print(v, func(w io.Writer) {
				fmt.Fprintf(w, "penstock %s (%s, %s)\n", version, v["go"], v["platform"])
			})
		},
	}
}
