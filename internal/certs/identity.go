package certs

import (
	"crypto/x509"
	"fmt"
	"net/url"
	"strings"
)

const scheme = "penstock"

// Kind separates nodes from clients, so that a client's certificate never opens a node's port.
type Kind string

// The kinds of certificate owners.
const (
	Node   Kind = "node"
	Client Kind = "client"
)

// Identity is the owner of a certificate: its subject alternative name penstock://CLUSTER/KIND/NAME.
type Identity struct {
	Cluster string
	Kind    Kind
	Name    string
}

func (id Identity) uri() *url.URL {
	return &url.URL{Scheme: scheme, Host: id.Cluster, Path: "/" + string(id.Kind) + "/" + id.Name}
}

// String returns the URI.
func (id Identity) String() string { return id.uri().String() }

// IdentityOf returns the identity in a certificate, without verifying the certificate. It fails unless there is
// exactly one penstock URI. URIs of other schemes are ignored.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	var uris []*url.URL
	for _, u := range cert.URIs {
		if u.Scheme == scheme {
			uris = append(uris, u)
		}
	}
	if len(uris) != 1 {
		return Identity{}, fmt.Errorf("the certificate has %d penstock:// URIs as alternative names, want 1", len(uris))
	}

	kind, name, _ := strings.Cut(strings.TrimPrefix(uris[0].Path, "/"), "/")
	id := Identity{Cluster: uris[0].Host, Kind: Kind(kind), Name: name}
	known := id.Kind == Node || id.Kind == Client
	// Comparing the strings rules out a user, a query and a fragment.
	if !known || name == "" || strings.Contains(name, "/") || id.String() != uris[0].String() {
		return Identity{}, fmt.Errorf("the certificate has the URI %q, want penstock://CLUSTER/node/ID or "+
			"penstock://CLUSTER/client/NAME", uris[0])
	}
	return id, nil
}
