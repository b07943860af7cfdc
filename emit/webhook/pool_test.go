package webhook

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink/sinktest"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func pemOf(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

func selfSigned(t *testing.T, name string) (cert, key string) {
	pub, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, pub, private)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return pemOf("CERTIFICATE", certDER), pemOf("PRIVATE KEY", keyDER)
}

// Changes to the files with the CA, the client certificate and its key take effect without a restart. While certificate and
// key do not match, the old pair is used for a grace period.
func TestOwnCAAndClientCertificateRotate(t *testing.T) {
	// The server responds with the name in the client's certificate.
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests) // a failure that keeps the connection
		fmt.Fprint(w, r.TLS.PeerCertificates[0].DNSNames[0])
	}))
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()

	dir := t.TempDir()
	write := func(name, text string) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		return "${file:" + filepath.Join(dir, name) + "}"
	}

	oldCert, oldKey := selfSigned(t, "old")
	newCert, newKey := selfSigned(t, "new")
	s := newSink(t, server.URL, func(c *Config) {
		c.Webhook.TLS = spec.WebhookTLS{CA: write("ca", ""), Cert: write("cert", oldCert), Key: write("key", oldKey)}
	})
	c := sinktest.Batch("c", "1")
	seenAs := func() string { return s.Deliver(t.Context(), c).Body.For(asConsumer) }

	require.Contains(t, s.Deliver(t.Context(), c).Reason, "it is empty", "an empty file does not mean the system's roots")
	write("ca", pemOf("CERTIFICATE", server.Certificate().Raw))
	require.Equal(t, "old", seenAs())

	// The certificate is replaced before its key.
	write("cert", newCert)
	require.Equal(t, "old", seenAs(), "half a rotation fails no attempt")

	// Pretend that the two have not matched for the whole grace period.
	s.pool.invalidSince = time.Now().Add(-rotationGrace)
	require.Equal(t, delivery.ClassAuth, s.Deliver(t.Context(), c).Class, "an unfinished rotation becomes visible")

	write("key", newKey)
	require.Equal(t, "new", seenAs())

	// Replace the CA with one that has not signed the server's certificate.
	write("ca", oldCert)
	require.Contains(t, s.Deliver(t.Context(), c).Reason, "unknown authority", "open connections do not outlive their CA")
	require.Empty(t, seenAs(), "the reason is not given twice")
}

func TestANewConnectionResumesItsTLSSessionUnlessTheCertificatesHaveChanged(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Connection", "close")
			w.WriteHeader(http.StatusTooManyRequests) // Only a failure reports the body.
			fmt.Fprintf(w, "%s resumed=%t", r.TLS.PeerCertificates[0].DNSNames[0], r.TLS.DidResume)
		}))
		server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, MaxVersion: version}
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		server.StartTLS()
		defer server.Close()

		dir := t.TempDir()
		write := func(name, text string) string {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			return "${file:" + filepath.Join(dir, name) + "}"
		}
		ca := pemOf("CERTIFICATE", server.Certificate().Raw)
		oldCert, oldKey := selfSigned(t, "old")
		s := newSink(t, server.URL, func(c *Config) {
			c.Webhook.TLS = spec.WebhookTLS{CA: write("ca", ca), Cert: write("cert", oldCert), Key: write("key", oldKey)}
		})
		seenAs := func() string { return s.Deliver(t.Context(), sinktest.Batch("c", "1")).Body.For(asConsumer) }

		require.Equal(t, "old resumed=false", seenAs())
		require.Equal(t, "old resumed=true", seenAs())

		newCert, newKey := selfSigned(t, "new")
		write("cert", newCert)
		write("key", newKey)
		require.Equal(t, "new resumed=false", seenAs())
		require.Equal(t, "new resumed=true", seenAs())

		write("ca", ca+oldCert)
		require.Equal(t, "new resumed=false", seenAs())
	}
}
