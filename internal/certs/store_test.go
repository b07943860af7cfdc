package certs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net/url"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/internal/testkit/windowstext"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	n1       = Identity{"prod", Node, "n1"}
	tomorrow = time.Now().Add(24 * time.Hour).Truncate(time.Second).UTC()
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newCA() *Authority { return must(NewAuthority("prod", tomorrow.Add(time.Hour))) }

// install writes the files of node n1.
func install(t *testing.T, dir Directory, own Pair, cas ...[]byte) Files {
	require.NoError(t, dir.Write("n1", own))
	require.NoError(t, os.WriteFile(dir.Cert(CAName), slices.Concat(cas...), 0o600))
	return Files{Cert: dir.Cert("n1"), Key: dir.Key("n1"), CA: dir.Cert(CAName)}
}

func TestACertificateHasExactlyOneWellFormedIdentity(t *testing.T) {
	of := func(uris ...string) (Identity, error) {
		var cert x509.Certificate
		for _, u := range uris {
			cert.URIs = append(cert.URIs, must(url.Parse(u)))
		}
		return IdentityOf(&cert)
	}

	require.Equal(t, n1, must(of("spiffe://prod/x", "penstock://prod/node/n1")))
	require.Equal(t, Identity{"prod", Client, "ada@example.com"}, must(of("penstock://prod/client/ada@example.com")))

	for _, uris := range [][]string{
		{}, {"penstock://prod"}, {"penstock://prod/node/"}, {"penstock://prod/admin/n1"}, {"penstock://prod/node%2Fn1"},
		{"penstock://prod/client/../node/n1"}, {"penstock://x@prod/node/n1"}, {"penstock://prod/node/n1?x"},
		{"penstock://prod/client/n1", "penstock://prod/node/n1"},
	} {
		_, err := of(uris...)
		require.Error(t, err, uris)
	}
}

func TestBadFilesLeaveThePreviousCredentialsInUse(t *testing.T) {
	ca, dir := newCA(), Directory(t.TempDir())
	good, next := must(ca.Issue(Node, "n1", nil, tomorrow)), must(ca.Issue(Node, "n1", nil, tomorrow))
	store := must(Open(install(t, dir, good, ca.Cert), n1))
	first := store.Current()
	require.Equal(t, map[string]time.Time{"node": tomorrow, "ca": tomorrow.Add(time.Hour)}, first.Expiry())

	serverOnly := must(sign(&x509.Certificate{
		URIs:        []*url.URL{n1.uri()},
		NotAfter:    tomorrow,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, &ca.signer))
	for want, c := range map[string]struct {
		own Pair
		cas []byte
	}{
		"private key does not match": {Pair{next.Cert, good.Key}, ca.Cert},
		"unknown authority":          {good, newCA().Cert},
		"incomplete":                 {good, slices.Concat(ca.Cert, ca.Cert[:100])},
		"found no PEM certificate":   {good, nil},
		"larger than 1048576 bytes":  {good, make([]byte, maxFileBytes+1)},
		"incompatible key usage":     {serverOnly, ca.Cert},
		`want node "n1"`:             {must(ca.Issue(Node, "n2", nil, tomorrow)), ca.Cert},
		"want a node of cluster":     {must(ca.Issue(Client, "n1", nil, tomorrow)), ca.Cert},
		"and it is now":              {must(ca.Issue(Node, "n1", nil, time.Now().Add(-time.Minute))), ca.Cert},
	} {
		install(t, dir, c.own, c.cas)
		_, err := store.Reload()
		require.ErrorContains(t, err, want)
		require.Same(t, first, store.Current(), want)
	}

	install(t, dir, good, ca.Cert)
	require.False(t, must(store.Reload()), "the same content is no change")

	install(t, dir, next, ca.Cert)
	require.True(t, must(store.Reload()))
	require.False(t, first.Certificate().Equal(store.Current().Certificate()))
}

func TestANodeCertificateMayComeFromAnIntermediateCA(t *testing.T) {
	issuer := func(name string, notAfter time.Time, parent *tls.Certificate) *Authority {
		pair := must(sign(&x509.Certificate{
			Subject:  pkix.Name{CommonName: name},
			NotAfter: notAfter,
			IsCA:     true,
			KeyUsage: x509.KeyUsageCertSign,
		}, parent))
		return &Authority{Pair: pair, Cluster: "prod", signer: must(tls.X509KeyPair(pair.Cert, pair.Key))}
	}

	root := issuer("root", tomorrow.Add(time.Hour), nil)
	middle := issuer("middle", tomorrow, &root.signer)
	own := must(middle.Issue(Node, "n1", nil, tomorrow))
	own.Cert = append(own.Cert, middle.Cert...)

	store := must(Open(install(t, Directory(t.TempDir()), own, root.Cert), n1))
	require.Equal(t, tomorrow, store.Current().Expiry()["ca"])
}

// Many PKIs extend a CA by signing its key again. That must not cut off the open connections.
func TestAChainStaysTrustedWhenItsCAIsExtended(t *testing.T) {
	ca := newCA()
	extended := *ca.signer.Leaf
	extended.NotAfter = tomorrow.AddDate(1, 0, 0)
	der := must(x509.CreateCertificate(rand.Reader, &extended, &extended, extended.PublicKey, ca.signer.PrivateKey))
	own := must(ca.Issue(Node, "n1", nil, tomorrow))
	files := install(t, Directory(t.TempDir()), own, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	current := must(Open(files, n1)).Current()
	chains := [][]*x509.Certificate{{current.Certificate(), ca.signer.Leaf}}
	require.True(t, current.Trusts(chains, tomorrow))
	require.False(t, current.Trusts(chains, tomorrow.Add(time.Second)))
}

func TestCertificatesAndKeysMayBeSavedOnWindows(t *testing.T) {
	ca := newCA()
	for _, encoding := range []string{"UTF-8", "UTF-16LE"} {
		files := install(t, Directory(t.TempDir()), must(ca.Issue(Node, "n1", nil, tomorrow)), ca.Cert)
		for _, path := range []string{files.Cert, files.Key, files.CA} {
			saved := windowstext.Forms(string(must(os.ReadFile(path))))[encoding]
			require.NoError(t, os.WriteFile(path, saved, 0o600))
		}

		_, err := Open(files, n1)
		require.NoError(t, err, encoding)
		_, err = ClientConfig(files.CA, files.Cert, files.Key)
		require.NoError(t, err, encoding)
	}
}
