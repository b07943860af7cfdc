package node

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"penstock/internal/yamlfile"
	"penstock/node/api/listen"
	"penstock/node/config"
)

// tokenPollInterval is how often the token file is polled, because updating a mounted secret sends no SIGHUP.
const tokenPollInterval = time.Second

// reloads applies new configurations, and reloads tokens and certificates when their files change.
func (n *Node) reloads(ctx context.Context) {
	tick := time.NewTicker(tokenPollInterval)
	defer tick.Stop()

	for {
		select {
		case next := <-n.opts.Reload:
			n.reload(next)
		case <-tick.C:
			n.refreshCredentials()
			n.fitConnections()
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) refreshCredentials() {
	n.tls.reload(n.log)

	wasFailing := n.access.ReloadFailing()
	changes, err := n.access.Refresh()
	repaired := wasFailing && !n.access.ReloadFailing()

	if err != nil {
		n.log.Error("cannot reload tokens; the previous tokens remain valid", "error", err, panicStack(err))
	} else if len(changes) > 0 || repaired {
		n.log.Info("tokens reloaded", "changed", changes)
	}
}

// panicStack returns the stack of a panic in the YAML reader. For any other error it returns an empty attribute, which is not logged.
func panicStack(err error) slog.Attr {
	if bug, ok := errors.AsType[*yamlfile.PanicError](err); ok {
		return slog.String("stack", bug.Stack)
	}
	return slog.Attr{}
}

// reload applies the reloadable settings and logs the changes. After an error only tokens may have changed.
func (n *Node) reload(next config.Config) {
	tokensOff := next.Auth.Tokens == "" && n.running.Auth.Tokens != ""
	if tokensOff {
		// A missing auth section must not disable authentication. That requires a deliberate restart.
		next.Auth.Tokens = n.running.Auth.Tokens
	}

	const reloadFailed = "configuration not reloaded; only the tokens may have changed"
	keys, err := n.opts.gossipKeys(next)
	if err != nil {
		n.log.Error(reloadFailed, "error", err)
		return
	}
	tokens, err := n.access.Load(next.Auth.Tokens)
	if err != nil {
		n.log.Error(reloadFailed, "error", err, panicStack(err))
		return
	}

	// Even valid keys are rejected if they would turn encryption on or off.
	if err := n.cluster.SetGossipKeys(keys); err != nil {
		n.log.Error(reloadFailed, "error", err)
		return
	}
	n.gossipKeys.Store(&keys)

	applied, restart := n.running.Changes(&next)
	if tokensOff {
		restart = append(restart, config.Change{Key: "auth.tokens", From: next.Auth.Tokens, To: "none"})
		n.log.Warn("keeping the tokens: disabling authentication requires a restart", "auth.tokens", next.Auth.Tokens)
	}

	n.running = n.running.Reloaded(&next)
	n.secrets.SetPolicy(n.running.SecretPolicy())
	n.ingest.SetConfig(ingestConfig(n.running.Limits))
	n.api.SetTimeout(n.running.Limits.Request.Duration())
	n.audit.SetWindow(time.Duration(n.running.Limits.AuditWindow))
	n.fitConnections()

	if n.opts.Level != nil {
		var level slog.Level
		if level.UnmarshalText([]byte(n.running.Log.Level)) == nil { // it was validated
			n.opts.Level.Set(level)
		}
	}

	n.log.Info("configuration reloaded", "changed", lines(applied), "tokens", tokens, "needs_restart", lines(restart))
}

func lines(changes []config.Change) []string {
	out := make([]string, len(changes))
	for i, c := range changes {
		out[i] = c.String()
	}
	return out
}

// fitConnections applies the running limits to the HTTP port. After the loops have started, only reloads may call it.
func (n *Node) fitConnections() {
	n.descriptors.Fit(n.listeners, listen.LimitsOf(n.running.Limits), n.log)
}
