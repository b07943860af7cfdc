package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"penstock/client/apitype"
	"penstock/internal/tool/conformance"
)

func (a *app) connectorCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "connector", Short: "Check the plugins of sources and emitters"})
	c.AddCommand(a.connectorCheckCommand(), a.connectorConformanceCommand())
	return c
}

func (a *app) connectorCheckCommand() *cobra.Command {
	var file string
	c := &cobra.Command{
		Use:   "check (CHANNEL | -f FILE)",
		Short: "Test the connections of a channel's plugins",
		Args:  args(cobra.MaximumNArgs(1)),
		Long: `Test the connections of a channel's plugins from a node, using that node's secrets and network.
Nothing is changed. With -f, the channels of the file need not exist yet.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			if (file == "") == (len(list) == 0) {
				return usageError{errors.New("connector check: want either CHANNEL or -f FILE")}
			}
			if file == "" {
				return a.checkConnectors(cmd.Context(), map[string][]byte{list[0]: nil})
			}

			channels, err := a.readChannels(file)
			if err != nil {
				return err
			}
			specs := map[string][]byte{}
			for _, ch := range channels {
				specs[ch.Name] = ch.Canonical()
			}
			return a.checkConnectors(cmd.Context(), specs)
		},
	}

	c.Flags().StringVarP(&file, "file", "f", "", "YAML file that declares the channels (- is standard input)")
	a.variables.addFlags(c)
	return c
}

// checkConnectors tests the plugins of each channel in specs. A nil spec stands for the one that the cluster has stored.
func (a *app) checkConnectors(ctx context.Context, specs map[string][]byte) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	var checks []apitype.ConnectorCheck
	var failed error
	for _, name := range slices.Sorted(maps.Keys(specs)) {
		check, err := c.CheckConnectors(ctx, name, specs[name])
		if err != nil {
			return fmt.Errorf("channel %q: %w", name, err)
		}
		checks = append(checks, check)
		for _, f := range check.Findings {
			if !f.OK {
				failed = errReported
			}
		}
	}
	return errors.Join(failed, a.print(map[string]any{"checks": checks}, func(w io.Writer) { printChecks(w, checks) }))
}

func printChecks(w io.Writer, checks []apitype.ConnectorCheck) {
	for _, check := range checks {
		row(w, "channel "+check.Channel+", checked on node "+check.Node)
		if len(check.Findings) == 0 {
			row(w, "it has no plugins")
		}
		for _, f := range check.Findings {
			printFinding(w, f)
		}
	}
}

func printFinding(w io.Writer, f apitype.CheckStep) {
	result := "ok"
	switch {
	case !f.OK:
		result = "FAILED"
	case f.Warning:
		result = "warning"
	}

	if f.Detail != "" {
		f.Subject += ": " + f.Detail
	}
	row(w, result, f.Path, f.Subject)
}

func (a *app) connectorConformanceCommand() *cobra.Command {
	var o conformance.Options
	c := &cobra.Command{
		Use:   "conformance EXECUTABLE CONNECTOR",
		Short: "Test a plugin against the protocol, without a node",
		Args:  args(cobra.ExactArgs(2)),
		Long: `Test a plugin against the protocol. The suite starts, kills and restarts it as a node does.

Use a test system, because the suite writes events to the sink. It needs at least two records from the source,
acknowledges some, and finally cleans up as for a deleted source.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			if o.Source == "" && o.Sink == "" {
				return usageError{errors.New("connector conformance: want --source CONFIG, --sink CONFIG or both")}
			}

			ctx, stop := interruptible(cmd.Context())
			defer stop()

			o.Executable = list[0]
			o.Connector = list[1]
			o.Logger = slog.New(slog.NewTextHandler(a.stderr, nil))
			results, err := conformance.Run(ctx, o)
			if err != nil {
				return err
			}

			if slices.ContainsFunc(results, func(r conformance.Result) bool { return !r.OK }) {
				err = errReported
			}
			return errors.Join(err, a.print(map[string]any{"results": results}, func(w io.Writer) {
				for _, r := range results {
					printFinding(w, apitype.CheckStep{OK: r.OK, Path: r.Role, Subject: r.Rule, Detail: r.Detail})
				}
			}))
		},
	}

	f := c.Flags()
	f.StringVar(&o.Source, "source", "", "test the source with this configuration, a JSON object")
	f.StringVar(&o.Sink, "sink", "", "test the sink with this configuration, a JSON object")
	f.StringVar(&o.Dir, "dir", os.TempDir(), "writable directory for the sockets")
	f.StringSliceVar(&o.Env, "env", nil, "variables that the plugin inherits, as in plugins.env")
	f.DurationVar(&o.Wait, "wait", time.Minute, "how long the source may take to return a record")
	return c
}
