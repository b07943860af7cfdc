package access

import (
	"crypto/x509"
	"fmt"
	"net/http"
	"slices"

	"penstock/internal/browser"
	"penstock/internal/certs"
)

// certificateFields are the keys that an entry under "certificates" can match.
var certificateFields = []string{"name", "cn", "uri", "dns", "email", "ou", "o"}

// byCertificate identifies a caller by the client certificate that the TLS handshake has verified.
func (g *Authorizer) byCertificate(r *http.Request) (Actor, error) {
	// The caller stays anonymous, so that a hostile page cannot leave audit records in the user's name.
	if browser.Foreign(r) {
		return anonymousActor(r), errSite
	}

	chain := r.TLS.VerifiedChains[0]
	fields, err := fieldsOf(chain[0], g.cfg.Cluster)
	if err != nil {
		return anonymousActor(r), err
	}

	names := slices.Concat(fields["name"], fields["cn"], fields["uri"], fields["dns"], fields["email"])
	if len(names) == 0 {
		return anonymousActor(r), fmt.Errorf("%w: the client certificate has no name", ErrUnknown)
	}

	// A connection can outlive its certificate, so Allow checks the expiry for every request.
	first := slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return g.resolve(Actor{
		Name:    actorName(certificate, names[0]),
		via:     certificate,
		id:      names[0],
		claims:  fields,
		expires: first.NotAfter,
	})
}

// fieldsOf extracts certificateFields. It rejects the certificates of nodes and of other clusters, which the
// same CA may have signed, whatever other fields they have.
func fieldsOf(cert *x509.Certificate, cluster string) (claims, error) {
	fields := claims{
		"dns":   cert.DNSNames,
		"email": cert.EmailAddresses,
		"ou":    cert.Subject.OrganizationalUnit,
		"o":     cert.Subject.Organization,
	}
	if cn := cert.Subject.CommonName; cn != "" {
		fields["cn"] = []string{cn}
	}

	for _, uri := range cert.URIs {
		fields["uri"] = append(fields["uri"], uri.String())
		if uri.Scheme != "penstock" {
			continue
		}
		id, err := certs.IdentityOf(cert)
		if err != nil || id.Kind != certs.Client || id.Cluster != cluster {
			return nil, fmt.Errorf("%w: the certificate of %.128q is not a client certificate of this cluster", ErrUnknown, uri)
		}
		fields["name"] = []string{id.Name}
	}
	return fields, nil
}
