package certs

import (
	"crypto/x509"
	"fmt"
	"slices"
)

// maxChain is the number of certificates that the other side may present, including its own.
const maxChain = 8

// verifyChain verifies chain[0], with the rest as intermediates in any order. The chain must not be empty.
//
// Certificate.Verify searches upwards, so a few intermediates that sign each other would make it check up to 100
// signatures, with slow keys of the attacker's choice. verifyChain therefore admits the intermediates from the
// roots downwards, and only computes with keys that a trusted CA has certified.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	if len(chain) > maxChain {
		return nil, fmt.Errorf("the chain has %d certificates, want at most %d", len(chain), maxChain)
	}

	opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage}}
	var rejected error
	admit := func(cert *x509.Certificate) bool {
		if _, rejected = cert.Verify(opts); rejected == nil {
			opts.Intermediates.AddCert(cert)
		}
		return rejected == nil
	}

	// An admitted intermediate may vouch for others, so repeat until a pass admits none.
	for pending, before := slices.Clone(chain[1:]), 0; len(pending) != before; {
		before = len(pending)
		pending = slices.DeleteFunc(pending, admit)
	}

	chains, err := chain[0].Verify(opts)
	if err != nil && rejected != nil {
		return nil, fmt.Errorf("%w (intermediate: %w)", err, rejected)
	}
	return chains, err
}
