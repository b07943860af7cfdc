package certs

import (
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAClientCACannotSignANode(t *testing.T) {
	content, expiry := map[string]string{}, time.Now().Add(time.Hour)
	for _, name := range []string{"own", "company"} {
		ca, err := NewAuthority("prod", expiry)
		require.NoError(t, err)
		node, err := ca.Issue(Node, "n1", nil, expiry)
		require.NoError(t, err)
		content[name], content[name+".pem"], content[name+".key"] = string(ca.Cert), string(node.Cert), string(node.Key)
	}

	c, err := newCredentials(Files{Cert: "own.pem", Key: "own.key", CA: "own", ClientCA: "company"}, content, Identity{"prod", Node, "n1"})
	require.NoError(t, err)

	chain, err := parseCertificates([]byte(content["company.pem"]))
	require.NoError(t, err)
	_, err = c.verifyNode(chain, x509.ExtKeyUsageClientAuth, "n1")
	require.ErrorContains(t, err, "unknown authority")
}
