package certs

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAHelloWithFillerIsThatOfABrowser(t *testing.T) {
	plain := []uint16{tls.TLS_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}

	require.False(t, looksLikeBrowser(&tls.ClientHelloInfo{CipherSuites: plain}))
	require.True(t, looksLikeBrowser(&tls.ClientHelloInfo{CipherSuites: append([]uint16{0x7a7a}, plain...)}))
	require.True(t, looksLikeBrowser(&tls.ClientHelloInfo{CipherSuites: plain, Extensions: []uint16{extensionECH}}))
}

func TestTheFailedHandshakeOfAProgramIsReported(t *testing.T) {
	store, _ := newStore(t, newCA())
	port := NewPort(Require, store)
	failed := make(chan string, 1)
	port.OnFailedHandshake(func(remote string) { failed <- remote })

	require.Equal(t, "failed", text(caller(t, nil, newCA())("https://"+serve(t, port))))
	require.Contains(t, <-failed, "127.0.0.1")
}
