package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"penstock/cluster/gossip"
)

func (a *app) clusterKeygenCommand() *cobra.Command {
	var write string
	c := &cobra.Command{
		Use:   "keygen",
		Short: "Generate the shared key that authenticates the nodes of a cluster",
		Long: `Generate a random key, without contacting any node. Copy it to every node and refer to it in
cluster.gossip_keys. Keep it secret, because the nodes use it to authenticate each other.`,
		Args: args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			key := gossip.FormatKey(gossip.NewKey())
			if write == "" {
				return a.print(map[string]string{"key": key}, func(w io.Writer) { fmt.Fprintln(w, key) })
			}

			if err := writeSecret(write, key); err != nil {
				return err
			}
			return a.print(map[string]string{"file": write}, func(w io.Writer) { fmt.Fprintf(w, "the key is in %s; copy this file to every node\n", write) })
		},
	}

	c.Flags().StringVar(&write, "write", "", "write the key to this new file (mode 0600) instead of printing it")
	return c
}
