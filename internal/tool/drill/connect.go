package drill

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"time"

	"penstock/client"
)

// handshakeTimeout is below the timeout of a request, so that the request fails with the cause.
const handshakeTimeout = 10 * time.Second

// connect creates the clients. They use node ids as host names, so TLS verifies that the right node responds.
func (d *drill) connect(s Secrets) (err error) {
	d.roots = x509.NewCertPool()
	d.roots.AppendCertsFromPEM(s.TLS["ca.pem"])
	transport := &http.Transport{DialTLSContext: d.dial}
	open := func(addresses ...string) (*client.Client, error) {
		return client.New(client.Config{Addresses: addresses, Token: string(s.Tokens["admin.token"]), Transport: transport})
	}

	var all []string
	d.nodes = map[string]*client.Client{}
	for _, id := range Nodes {
		address := "https://" + id + ":7070"
		if d.nodes[id], err = open(address); err != nil {
			return err
		}
		all = append(all, address)
	}

	d.cluster, err = open(all...)
	return err
}

// unreachable marks the error of a connection that never got as far as a request.
type unreachable struct {
	error
	node string
}

// dial opens a TLS connection to a node, and abandons the node's address if that fails. This also covers requests that
// time out, because each of them closes its connection.
//
// Its errors are dial errors, which make the client try the next node.
func (d *drill) dial(ctx context.Context, network, host string) (net.Conn, error) {
	id, _, _ := net.SplitHostPort(host)
	address, err := d.platform.Address(ctx, id)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: unreachable{err, id}}
	}

	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: handshakeTimeout}, Config: &tls.Config{RootCAs: d.roots, ServerName: id}}
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		if ctx.Err() == nil {
			d.platform.Abandon(id, address)
		}
		return nil, &net.OpError{Op: "dial", Net: network, Err: unreachable{err, id}}
	}
	return conn, nil
}

// toolsFailed reports whether err is about a node that the drill cannot reach, although nothing shows a fault of the node.
func (d *drill) toolsFailed(ctx context.Context, err error) bool {
	cause, ok := errors.AsType[unreachable](err)
	if !ok {
		return false
	}
	ready, err := d.platform.Ready(ctx, cause.node)
	return ready || err != nil
}

func (d *drill) disconnect() {
	if d.cluster != nil {
		d.cluster.Close() // all clients share its transport
	}
}
