package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
)

// healthEvery is the polling interval of --wait.
const healthEvery = 200 * time.Millisecond

// healthCommand exists because the container image has no shell or curl for health checks.
func (a *app) healthCommand() *cobra.Command {
	var ready bool
	var wait time.Duration
	c := &cobra.Command{
		Use:   "health",
		Short: "Check that every node in --addr is alive, or ready",
		Long: `Check /healthz of every node in --addr, or /readyz with --ready. A node is ready when it has caught up,
can serve requests and knows a leader. The exit code is 1 if any node fails the check.
A standby is never ready; "status --check" checks an active node together with its standby.
The check needs no token. With a viewer's token, --ready also shows why a node is not ready.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			states, err := a.untilHealthy(cmd.Context(), ready, wait)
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
	// Standby is not ready, as it should be, so that a load balancer sends it nothing.
	Standby bool `json:"standby,omitempty"`
}

func (a *app) untilHealthy(ctx context.Context, ready bool, wait time.Duration) ([]nodeHealth, error) {
	deadline := time.Now().Add(wait)
	for {
		states, all, err := a.look(ctx, ready)
		if err != nil || all || ctx.Err() != nil || time.Now().After(deadline) {
			return states, err
		}
		select {
		case <-ctx.Done():
		case <-time.After(healthEvery):
		}
	}
}

// look checks each address with its own client, because a shared client would fail over to a healthy node.
func (a *app) look(ctx context.Context, ready bool) (states []nodeHealth, all bool, err error) {
	tlsConfig, err := a.tlsConfig()
	if err != nil {
		return nil, false, err
	}
	var token string
	if ready {
		token, _ = a.token() // it only reveals the reason, so an unreadable file must not fail the check
	}
	all = true
	for _, addr := range client.SplitAddresses(a.addr) {
		c, err := client.New(client.Config{Addresses: []string{addr}, Timeout: a.timeout, Token: token, TLS: tlsConfig})
		if err != nil {
			return nil, false, usageError{fmt.Errorf("--addr: %w", err)}
		}
		ask := c.Alive
		if ready {
			ask = c.Ready
		}
		state := nodeHealth{Addr: addr, OK: true}
		if err := ask(ctx); err != nil {
			state.OK = false
			state.Reason = err.Error()
			all = false
			p, responded := client.AsProblem(err)
			state.Standby = responded && p.Standby != ""
		}
		states = append(states, state)
		c.Close()
	}
	if len(states) == 0 {
		return nil, false, usageError{fmt.Errorf("--addr %q: names no node", a.addr)}
	}
	return states, all, nil
}

func (a *app) printHealth(states []nodeHealth) error {
	all := true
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
	for _, s := range states {
		all = all && s.OK
	}
	if err == nil && !all {
		return errReported
	}
	return err
}
