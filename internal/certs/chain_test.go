package certs

import (
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// subCA returns a CA that may sign further CAs. Without a parent it is a root.
func subCA(name string, parent *tls.Certificate) *Authority {
	pair := must(sign(&x509.Certificate{
		Subject:  pkix.Name{CommonName: name},
		NotAfter: tomorrow,
		KeyUsage: x509.KeyUsageCertSign,
		IsCA:     true,
	}, parent))
	return &Authority{Pair: pair, Cluster: "prod", signer: must(tls.X509KeyPair(pair.Cert, pair.Key))}
}

func TestTheKeyOfAnUntrustedIntermediateIsNeverUsed(t *testing.T) {
	ca, foreign := newCA(), subCA("foreign", nil)
	store := must(Open(install(t, Directory(t.TempDir()), must(ca.Issue(Node, "n1", nil, tomorrow)), ca.Cert), n1))
	chain := must(parseCertificates(slices.Concat(must(foreign.Issue(Node, "n2", nil, tomorrow)).Cert, foreign.Cert)))
	chain[1].PublicKey = (*ecdsa.PublicKey)(nil) // a signature check with it panics
	require.NotPanics(t, func() {
		_, err := store.Current().verifyNode(chain, x509.ExtKeyUsageClientAuth, "")
		require.ErrorContains(t, err, "unknown authority")
	})
}

func TestAClientMaySendALimitedChainInAnyOrder(t *testing.T) {
	root := subCA("root", nil)
	store := must(Open(install(t, Directory(t.TempDir()), must(root.Issue(Node, "n1", nil, tomorrow)), root.Cert), n1))
	url := "https://" + serve(t, NewPort(Require, store))

	// With the client's own certificate, seven intermediates make the longest chain that is allowed.
	issuer, intermediates := root, [][]byte{}
	for i := range 7 {
		issuer = subCA(fmt.Sprint("level ", i), &issuer.signer)
		intermediates = append(intermediates, issuer.Cert)
	}

	ada := must(issuer.Issue(Client, "ada", nil, tomorrow))
	get := func(rest [][]byte) string {
		return text(caller(t, &Pair{slices.Concat(ada.Cert, slices.Concat(rest...)), ada.Key}, root)(url))
	}

	require.Equal(t, "HTTP/1.1 ada", get(intermediates))
	slices.Reverse(intermediates)
	require.Equal(t, "HTTP/1.1 ada", get(intermediates))

	require.Equal(t, "failed", get(intermediates[:6]), "the chain does not reach the root")
	require.Equal(t, "failed", get(append(intermediates, root.Cert)), "nine certificates")
}
