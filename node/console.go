package node

import (
	"net/http"
	"strings"

	"penstock/internal/secret"
	"penstock/node/access/oidc"
	"penstock/node/console"
)

// withConsole puts the console in front of the API, unless it is switched off. See console.Config for shared.
func (n *Node) withConsole(api http.Handler, shared func() ([]byte, bool)) http.Handler {
	settings := n.cfg.Console
	if !settings.Enabled {
		return api
	}
	cfg := console.Config{NodeID: n.cfg.Node.ID, API: api, Cores: n.cores, Secret: shared, TraceURL: settings.TraceURL, Logger: n.log}
	if settings.URL != "" {
		cfg.URL = strings.TrimSuffix(settings.URL, "/") + "/"
		cfg.Issuer = &oidc.Login{
			Config: n.cfg.Access(nil, n.log).OIDC, Callback: cfg.URL + "callback",
			Secret: func() (string, error) { return secret.Resolve(settings.ClientSecret) },
		}
	}
	return console.New(cfg)
}

// clusterSecret returns the key of the dedup hashes, which every node has from the log. No route shows it, but a backup
// contains it. Whoever has that and also a stolen cookie can read the cookie's token.
func (n *Node) clusterSecret() ([]byte, bool) {
	key, ok := n.machine.HashKey()
	return key[:], ok
}

// noSecret is clusterSecret for a standby, which has no state machine yet.
func noSecret() ([]byte, bool) { return nil, false }
