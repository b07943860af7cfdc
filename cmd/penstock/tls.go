package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/cluster/gossip"
	"penstock/internal/certs"
	"penstock/node/config"
)

const (
	caDays        = 3650
	gossipKeyName = "gossip"
)

func (a *app) tlsCommand() *cobra.Command {
	c := group(&cobra.Command{
		Use:   "tls",
		Short: "Create and inspect TLS certificates",
		Long:  "A small certificate authority for clusters without a PKI. It works on local files and contacts no node.",
	})
	c.AddCommand(a.tlsInitCommand(), a.tlsIssueCommand(), a.tlsShowCommand())
	return c
}

// issueFlags are shared by init and issue.
type issueFlags struct {
	dir  certs.Directory
	days int
}

func (f *issueFlags) register(c *cobra.Command) *cobra.Command {
	c.Flags().StringVar((*string)(&f.dir), "dir", "tls", "directory of the CA and its certificates")
	c.Flags().IntVar(&f.days, "days", 365, "days until a node or client certificate expires")
	return c
}

func (a *app) tlsInitCommand() *cobra.Command {
	var f issueFlags
	var cluster string
	c := &cobra.Command{
		Use:   "init [NODE[=HOST,...]]...",
		Short: "Create a CA, a gossip key and a certificate for each node",
		Long: "Create ca.pem, ca.key and gossip.key, and NODE.pem and NODE.key for each node id. The CA lasts ten years.\n" +
			"The hosts are the DNS names and IP addresses that HTTP clients dial. Loopback is always included.\n" +
			"Each node needs ca.pem, gossip.key and its own two files. Keep ca.key away from the nodes.",
		Example: "  penstock tls init --cluster prod n1=n1.example,10.0.0.1 n2=n2.example n3=n3.example",
		RunE: func(_ *cobra.Command, nodes []string) error {
			if f.dir.Has(certs.CAName) {
				return fmt.Errorf("%s already has a CA: use `penstock tls issue`, or another --dir", f.dir)
			}

			ca, err := certs.NewAuthority(cluster, time.Now().AddDate(0, 0, caDays))
			if err != nil {
				return usageError{err}
			}
			list, err := f.issue(ca, certs.Node, nodes)
			if err != nil {
				return err
			}

			if err := a.writeIssued(f.dir, append([]issued{{certs.CAName, ca.Pair}}, list...)); err != nil {
				return err
			}
			if f.dir.Has(gossipKeyName) {
				return nil
			}
			return writeSecret(f.dir.Key(gossipKeyName), gossip.FormatKey(gossip.NewKey()))
		},
	}

	c.Flags().StringVar(&cluster, "cluster", config.Default().Cluster.Name, "the nodes' cluster.name")
	return f.register(c)
}

func (a *app) tlsIssueCommand() *cobra.Command {
	var f issueFlags
	return f.register(&cobra.Command{
		Use:   "issue node|client NAME[=HOST,...]...",
		Short: "Issue or renew certificates for nodes or clients",
		Long: "Write NAME.pem and a new NAME.key, signed by the CA of `penstock tls init`.\n" +
			"If the certificate exists, it is renewed. It keeps its hosts unless you list others.",
		Example: "  penstock tls issue node n4=n4.example\n  penstock tls issue client shop",
		Args:    args(cobra.MinimumNArgs(2)),
		RunE: func(_ *cobra.Command, words []string) error {
			ca, err := f.dir.Authority()
			if err != nil {
				return fmt.Errorf("%w (--dir names the directory of `penstock tls init`)", err)
			}

			list, err := f.issue(ca, certs.Kind(words[0]), words[1:])
			if err != nil {
				return err
			}
			return a.writeIssued(f.dir, list)
		},
	})
}

type issued struct {
	name string
	pair certs.Pair
}

// issue creates all certificates in memory, so that a bad argument leaves no files behind.
func (f *issueFlags) issue(ca *certs.Authority, kind certs.Kind, subjects []string) (list []issued, err error) {
	if f.days < 1 || f.days > caDays {
		return nil, usageError{fmt.Errorf("--days %d: want 1 to %d", f.days, caDays)}
	}

	taken := []string{certs.CAName, gossipKeyName}
	for _, subject := range subjects {
		name, hostList, listed := strings.Cut(subject, "=")
		if slices.Contains(taken, name) {
			return nil, usageError{fmt.Errorf("name %q: want each name once, and neither ca nor gossip", name)}
		}
		taken = append(taken, name)

		hosts, err := f.previousHosts(certs.Identity{Cluster: ca.Cluster, Kind: kind, Name: name})
		if err != nil {
			return nil, err
		}
		if listed {
			hosts = client.SplitAddresses(hostList)
		}

		pair, err := ca.Issue(kind, name, hosts, time.Now().AddDate(0, 0, f.days))
		if err != nil {
			return nil, usageError{err}
		}
		list = append(list, issued{name, pair})
	}
	return list, nil
}

// previousHosts returns the hosts of the certificate that is renewed. It fails if the files have another subject.
func (f *issueFlags) previousHosts(id certs.Identity) ([]string, error) {
	if !f.dir.Has(id.Name) {
		return nil, nil
	}

	old, err := describeCertificates(f.dir.Cert(id.Name))
	if err != nil {
		return nil, fmt.Errorf("will not replace %s: %w", f.dir.Key(id.Name), err)
	}
	if old[0].Subject != id.String() {
		return nil, fmt.Errorf("will not replace %s: it is for %q, not for %q", old[0].File, old[0].Subject, id)
	}
	return old[0].Hosts, nil
}

func (a *app) writeIssued(dir certs.Directory, list []issued) error {
	var files []string
	for _, i := range list {
		if err := dir.Write(i.name, i.pair); err != nil {
			return err
		}
		files = append(files, dir.Cert(i.name))
	}
	return a.printCertificates(files)
}

func (a *app) tlsShowCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "show FILE...",
		Short: "Show the subject, hosts, issuer and expiry of certificates",
		Long:  "Show every certificate in the PEM files. To verify a node's files, run `penstock config check`.",
		Args:  args(cobra.MinimumNArgs(1)),
		RunE:  func(_ *cobra.Command, files []string) error { return a.printCertificates(files) },
	}
}

type certificateInfo struct {
	File    string    `json:"file"`
	Subject string    `json:"subject"` // the Penstock identity, or else the common name
	Hosts   []string  `json:"hosts,omitempty"`
	Issuer  string    `json:"issuer"`
	Serial  string    `json:"serial"`
	Expires time.Time `json:"expires"`
}

func describeCertificates(files ...string) (infos []certificateInfo, err error) {
	for _, file := range files {
		list, err := certs.ReadCertificates(file)
		if err != nil {
			return nil, err
		}

		for _, cert := range list {
			info := certificateInfo{
				File:    file,
				Subject: cert.Subject.CommonName,
				Hosts:   cert.DNSNames,
				Issuer:  cert.Issuer.CommonName,
				Serial:  cert.SerialNumber.Text(16),
				Expires: cert.NotAfter,
			}
			if id, err := certs.IdentityOf(cert); err == nil {
				info.Subject = id.String()
			}
			for _, ip := range cert.IPAddresses {
				info.Hosts = append(info.Hosts, ip.String())
			}
			infos = append(infos, info)
		}
	}
	return infos, nil
}

func (a *app) printCertificates(files []string) error {
	infos, err := describeCertificates(files...)
	if err != nil {
		return err
	}

	return a.print(map[string]any{"certificates": infos}, func(w io.Writer) {
		row(w, "FILE", "SUBJECT", "HOSTS", "ISSUER", "EXPIRES")
		for _, i := range infos {
			expires := i.Expires.Format(time.DateOnly)
			if time.Now().After(i.Expires) {
				expires += " (expired)"
			}
			row(w, i.File, i.Subject, strings.Join(i.Hosts, ","), i.Issuer, expires)
		}
	})
}
