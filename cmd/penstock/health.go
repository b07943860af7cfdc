package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
)

// healthPollInterval is the polling interval of --wait.
const healthPollInterval = 200 * time.Millisecond

// healthCommand exists because the container image has no shell or curl for health checks.
func (a *app) healthCommand() *cobra.Command {
	var ready bool
	var wait time.Duration
	c := &cobra.Command{
		Use:   "health",
		Short: "Check whether the nodes are alive or ready",
		Long: `Check /healthz of every node in --addr, or /readyz with --ready. A node is ready when it has caught up,
can serve requests and knows a leader. The exit code is 1 if any node fails the check.
A standby is never ready; "status --check" checks an active node together with its standby.
The check needs no token. With a viewer's token, --ready also shows why a node is not ready.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			states, err := a.awaitHealthy(cmd.Context(), ready, wait)
			if err != nil {
				return err
			}
			return a.printHealth(states)
		},
	}

	c.Flags().BoolVar(&ready, "ready", false, "check readiness instead of liveness")
	c.Flags().DurationVar(&wait, "wait", 0, "keep checking for up to this long, until all nodes pass")
	return c
}

// nodeHealth is the result for one address.
type nodeHealth struct {
	Addr   string `json:"addr"`
	OK     bool   `json:"ok"`
	Reason string `json:"reason,omitempty"`

	// Standby is set for a standby, which deliberately reports that it is not ready so that load balancers avoid it.
	Standby bool `json:"standby,omitempty"`
}

// awaitHealthy repeats the check until all nodes pass or wait has elapsed, and returns the last results.
func (a *app) awaitHealthy(ctx context.Context, ready bool, wait time.Duration) ([]nodeHealth, error) {
	deadline := time.Now().Add(wait)
	for {
		states, allOK, err := a.checkHealth(ctx, ready)
		if err != nil || allOK || ctx.Err() != nil || time.Now().After(deadline) {
			return states, err
		}

		select {
		case <-ctx.Done():
		case <-time.After(healthPollInterval):
		}
	}
}

// checkHealth checks each address with its own client, because a shared client would fail over to a healthy node.
func (a *app) checkHealth(ctx context.Context, ready bool) (states []nodeHealth, allOK bool, err error) {
	tlsConfig, err := a.tlsConfig()
	if err != nil {
		return nil, false, err
	}

	// The token only reveals why a node is not ready, so an unreadable token file must not fail the check.
	var token string
	if ready {
		token, _ = a.token()
	}

	allOK = true
	for _, addr := range client.SplitAddresses(a.addr) {
		c, err := client.New(client.Config{Addresses: []string{addr}, Timeout: a.timeout, Token: token, TLS: tlsConfig})
		if err != nil {
			return nil, false, usageError{fmt.Errorf("--addr: %w", err)}
		}

		check := c.Alive
		if ready {
			check = c.Ready
		}
		state := nodeHealth{Addr: addr, OK: true}
		if err := check(ctx); err != nil {
			state.OK = false
			state.Reason = err.Error()
			allOK = false
			p, responded := client.AsProblem(err)
			state.Standby = responded && p.Standby != ""
		}
		states = append(states, state)
		c.Close()
	}

	if len(states) == 0 {
		return nil, false, usageError{fmt.Errorf("--addr %q: names no node", a.addr)}
	}
	return states, allOK, nil
}

func (a *app) printHealth(states []nodeHealth) error {
	err := a.print(map[string]any{"nodes": states}, func(w io.Writer) {
		for _, s := range states {
			word := "ok"
			if s.Standby {
				word = "standby"
			} else if !s.OK {
				word = "failed"
			}
			row(w, s.Addr, word, s.Reason)
		}
	})
	if err != nil {
		return err
	}

	for _, s := range states {
		if !s.OK {
			return errReported
		}
	}
	return nil
}
