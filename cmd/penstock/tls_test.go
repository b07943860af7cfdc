package main

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTLSVerbsCreateAndRenewButNeverReplaceAnotherSubjectsKey(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tls")
	run := func(want int, words string) string {
		t.Helper()
		code, out, errs := cli(t, nil, "", append(strings.Fields("tls "+words), "--dir", dir)...)
		require.Equal(t, want, code, "%s: %s", words, errs)
		return out + errs
	}
	key := func(name string) string {
		info, err := os.Stat(filepath.Join(dir, name+".key"))
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
		b, err := os.ReadFile(filepath.Join(dir, name+".key"))
		require.NoError(t, err)
		return string(b)
	}
	for _, bad := range []string{"n1 ../n2", "n1=host:7070", "n1 n1", "ca", "n1 --days 0", "--cluster A/B"} {
		run(exitUsage, "init "+bad)
		require.NoDirExists(t, dir)
	}
	require.Contains(t, run(exitOK, "init --cluster prod n1=n1.example,192.0.2.1"), "penstock://prod/node/n1")
	shared, own := key("ca")+key("gossip"), key("n1")
	run(exitFailed, "init")
	run(exitFailed, "issue client n1")
	run(exitUsage, "issue client gossip")
	run(exitUsage, "issue server web")
	require.Equal(t, shared+own, key("ca")+key("gossip")+key("n1"))

	require.Contains(t, run(exitOK, "issue client ada"), "penstock://prod/client/ada")
	run(exitOK, "issue node n1")
	require.NotEqual(t, own, key("n1"))
	_, shown, _ := cli(t, nil, "", "tls", "show", filepath.Join(dir, "n1.pem"))
	require.Contains(t, shown, "localhost,n1.example,127.0.0.1,192.0.2.1,::1", "a renewal keeps the hosts")
}

func TestExpectClusterSendsNothingToAnotherClusterOfTheSameCA(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tls")
	code, _, errs := cli(t, nil, "", "tls", "init", "--cluster", "staging", "n1", "--dir", dir)
	require.Equal(t, exitOK, code, errs)
	cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "n1.pem"), filepath.Join(dir, "n1.key"))
	require.NoError(t, err)

	var requests atomic.Int32
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
	server.StartTLS()
	defer server.Close()

	ask := func(cluster string) string {
		_, _, errs := cli(t, nil, "", "channel", "list", "--addr", server.URL, "--ca", filepath.Join(dir, "ca.pem"), "--expect-cluster", cluster)
		return errs
	}

	require.Contains(t, ask("prod"), `not a node of cluster "prod"`)
	require.Zero(t, requests.Load())

	ask("staging")
	require.NotZero(t, requests.Load())
}

func TestCAFlagRejectsAPlainHTTPAddress(t *testing.T) {
	_, _, errs := cli(t, nil, "", "channel", "list", "--addr", "http://127.0.0.1:1", "--ca", "ca.pem")
	require.Contains(t, errs, "need TLS")
}
