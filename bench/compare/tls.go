package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// compareTLS compares a cluster that requires TLS on all ports with one that uses none.
func compareTLS(ctx context.Context, o options) (string, error) {
	dir := filepath.Join(o.dir, "tls")
	create := exec.CommandContext(ctx, o.binary, "tls", "init", "--dir", dir, "--cluster", "bench", "n1", "n2", "n3")
	if out, err := create.CombinedOutput(); err != nil {
		return "", fmt.Errorf("create certificates: %w: %s", err, out)
	}

	setups := []*penstock{{binary: o.binary}, {binary: o.binary, tlsDir: dir, tls: &tls.Config{RootCAs: x509.NewCertPool()}}}
	ca, err := os.ReadFile(setups[1].caFile())
	if err != nil {
		return "", err
	}
	setups[1].tls.RootCAs.AppendCertsFromPEM(ca)

	all, err := inTurn(ctx, o, setups, func(p *penstock) ([]figure, error) {
		return ingestFigures(ctx, o, p, jsonBatches, randomBatches)
	})
	if err != nil {
		return "", err
	}

	plain, secure := all[0], all[1]
	var b strings.Builder
	var ratios []ratio
	b.WriteString(seriesCaption(o) + "| | plain | TLS |\n|---|---:|---:|\n")
	for i, f := range plain[0] {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", f.name, plain.cell(i), secure.cell(i))
		ratios = append(ratios, ratio{f.name + ", TLS ÷ plain", secure.median(i) / plain.median(i)})
	}
	return b.String() + "\n" + ratioTable(ratios), nil
}

// tlsSection returns the TLS part of a node's configuration.
func (p *penstock) tlsSection(id string) string {
	if p.tlsDir == "" {
		return ""
	}
	node := filepath.Join(p.tlsDir, id)
	return fmt.Sprintf("tls: {cert: %q, key: %q, ca: %q, http: require, raft: require, gossip: require}\n",
		node+".pem", node+".key", p.caFile())
}

func (p *penstock) caFile() string { return filepath.Join(p.tlsDir, "ca.pem") }
