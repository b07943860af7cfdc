package drill

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"time"

	"penstock/client"
	"penstock/internal/certs"
)

// Secrets holds the files of the chart's two Secrets, by file name.
type Secrets struct{ TLS, Tokens map[string][]byte }

const tokenFile = `tokens:
  - {name: drill, hash: "sha256:%x", allow: [admin, operator, "producer:*", "consumer:*"]}
  - {name: viewer, hash: "sha256:%x", allow: [viewer]}
`

// The channel needs no destination outside the pods. Its emitters write files, and an event of another type becomes
// poison, which goes to the dead-letter volume.
//
// The emitter "backlog" stays paused until the backup is restored, so every event is pending throughout all faults.
// Delivered events would prove less, because a new node does not have to receive them
// (docs/internals/design/replication.md#snapshots-and-new-nodes).
const (
	live        = "live"
	backlog     = "backlog"
	channelSpec = `{
		"name": "drill", "semantics": "at-least-once", "order": "none", "types": ["valid"], "on_invalid": "poison",
		"dedup": {"window": "24h"}, "retention": {"keep": "24h"},
		"emitters": [
			{"name": "live", "kind": "file", "file": {"directory": "drill-live"}, "accept_warnings": ["local-files"]},
			{"name": "backlog", "kind": "file", "file": {"directory": "drill-backlog"}, "accept_warnings": ["local-files"]}
		]
	}`
)

// newSecrets creates credentials for one drill. They last a week, so that a failed drill can be examined.
func newSecrets(domain string) (Secrets, error) {
	expiry := time.Now().AddDate(0, 0, 7)
	ca, err := certs.NewAuthority(Name, expiry)
	if err != nil {
		return Secrets{}, err
	}

	admin := []byte(rand.Text())
	viewer := []byte(rand.Text())
	key := make([]byte, 32)
	rand.Read(key)
	s := Secrets{
		TLS: map[string][]byte{"ca.pem": ca.Cert, "gossip.key": base64.StdEncoding.AppendEncode(nil, key)},
		Tokens: map[string][]byte{
			"tokens.yaml":  fmt.Appendf(nil, tokenFile, sha256.Sum256(admin), sha256.Sum256(viewer)),
			"admin.token":  admin,
			"viewer.token": viewer,
		},
	}

	for _, id := range Nodes {
		pair, err := ca.Issue(certs.Node, id, []string{id, id + "." + domain}, expiry)
		if err != nil {
			return Secrets{}, err
		}
		s.TLS[id+".pem"], s.TLS[id+".key"] = pair.Cert, pair.Key
	}
	return s, nil
}

func (d *drill) install(ctx context.Context) (string, error) {
	if err := d.start(ctx); err != nil {
		return "", unproven{err}
	}
	return "three voters are ready, with TLS and tokens", nil
}

func (d *drill) start(ctx context.Context) error {
	secrets, err := newSecrets(d.Domain)
	if err != nil {
		return err
	}
	if err := d.connect(secrets); err != nil {
		return err
	}

	if err := d.platform.Install(ctx, secrets); err != nil {
		return err
	}
	if err := d.awaitHealthy(ctx); err != nil {
		return err
	}

	return d.await(ctx, "the channel", func(ctx context.Context) error {
		if _, err := d.cluster.PutChannel(ctx, Name, []byte(channelSpec), client.PutOptions{}); err != nil {
			return err
		}
		return d.cluster.PauseEmitter(ctx, Name, backlog, "drill")
	})
}

func (d *drill) selfTest(ctx context.Context) (string, error) {
	if err := d.platform.Test(ctx); err != nil {
		return "", unproven{err}
	}
	return "readiness, ledger and fsync probe passed", nil
}
