package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEachPortBeyondLoopbackMustRequireTLS(t *testing.T) {
	for _, port := range []string{"http", "raft", "gossip"} {
		flags := map[string]string{"node." + port: "192.0.2.1:7000"}
		load := func(more string) (Config, error) {
			return Load(write(t, good+"tls: {cert: c, key: k, ca: a"+more+"}\n"), nil, flags)
		}

		_, err := load("")
		require.NoError(t, err, "a certificate means require")

		for _, mode := range []string{"off", "accept"} {
			_, err = load(", " + port + ": " + mode)
			require.ErrorContains(t, err, "is not loopback, and tls."+port+" is "+mode)
		}

		flags["node.insecure_plaintext"] = "true"
		c, err := load(", " + port + ": accept")
		require.NoError(t, err)

		warnings := strings.Join(c.Warnings(), "\n")
		require.Contains(t, warnings, "tls."+port+": accept")
		require.Equal(t, port == "http", strings.Contains(warnings, "auth: not set"))
	}
}

func TestAnIncompleteTLSSectionNamesTheMissingKey(t *testing.T) {
	for section, want := range map[string]string{
		"ca: a":                                `tls.cert: "": must be set`,
		"cert: c, ca: a":                       `tls.key: "": must be set`,
		"cert: c, key: k":                      `tls.ca: "": must be set`,
		"cert: c, key: k, ca: a, http_cert: h": `tls.http_key: "": must be set`,
		"raft: require":                        "needs tls.cert",
		"http: on":                             "want off, accept or require",
	} {
		_, err := Load(write(t, good+"tls: {"+section+"}\n"), nil, nil)
		require.ErrorContains(t, err, want)
	}

	_, err := Load(write(t, good+"tls: {cert: c, key: k, raft: off, gossip: off}\n"), nil, nil)
	require.NoError(t, err, "HTTPS alone needs no CA")
}
