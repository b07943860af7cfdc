package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"penstock/client/apitype"
	"penstock/node"
	"penstock/node/config"
	"penstock/node/ingest/offsets"
)

func (a *app) offsetsCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "offsets", Short: "Release source offsets after a restore, publish them to DynamoDB, or export them"})
	c.AddCommand(a.offsetsReleaseCommand(), a.offsetsPublishCommand(), a.offsetsExportCommand())
	return c
}

func (a *app) offsetsPublishCommand() *cobra.Command {
	var opts apitype.PublishRequest
	var reason string
	c := &cobra.Command{
		Use:   "publish",
		Short: "Write the current offsets to the table now",
		Args:  args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			res, err := c.PublishOffsets(cmd.Context(), opts, reason)
			if err != nil {
				return err
			}
			return a.print(res, func(w io.Writer) {
				fmt.Fprintf(w, "published through index %d, generation %d\n", res.Through, res.Generation)
			})
		},
	}

	c.Flags().BoolVar(&opts.All, "all", false, "write every offset again, for example into an emptied table")
	c.Flags().BoolVar(&opts.TakeOver, "take-over", false, "replace the offsets of another cluster with this name; implies --all")
	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return c
}

func (a *app) offsetsExportCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "export",
		Short: "Print the table as start_offsets; needs a node's configuration, but no cluster",
		Args:  args(cobra.NoArgs),
	}
	settings := addSettingFlags(c, a.getenv("PENSTOCK_CONFIG"))

	c.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, err := settings.load(a.environ)
		if err != nil {
			return err
		}
		if cfg.Offsets.Table == "" {
			return usageError{errors.New("offsets.table is not set")}
		}

		e, err := exportOffsets(cmd.Context(), cfg)
		if err != nil {
			return err
		}
		return a.print(e, e.print)
	}
	return c
}

type offsetsExport struct {
	ClusterID  string    `json:"cluster_id"`
	Generation uint64    `json:"generation"`
	Through    uint64    `json:"through"` // 0 until the owner has written all of its offsets
	Time       time.Time `json:"time,omitzero"`

	// StartOffsets is keyed by CHANNEL/SOURCE, and then by partition.
	StartOffsets map[string]map[string]string `json:"start_offsets"`

	// Writers has the same keys. It names the cluster that has written an offset, if that is not ClusterID.
	Writers map[string]map[string]string `json:"former_writers,omitempty"`
}

func exportOffsets(ctx context.Context, cfg config.Config) (*offsetsExport, error) {
	table, err := node.OpenOffsetsTable(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer table.Close()

	owner, err := table.Owner(ctx)
	if err != nil {
		return nil, err
	}

	e := &offsetsExport{
		ClusterID:    owner.Writer.ClusterID,
		StartOffsets: map[string]map[string]string{},
		Writers:      map[string]map[string]string{},
	}
	if err := table.Scan(ctx, e.add); err != nil {
		return nil, err
	}
	if e.Generation == 0 && len(e.StartOffsets) == 0 {
		return nil, fmt.Errorf("table %s has no items for cluster.name %q", cfg.Offsets.Table, cfg.Cluster.Name)
	}
	return e, nil
}

func (e *offsetsExport) add(item offsets.Item) {
	switch source := item.Key.Channel + "/" + item.Key.Source; {
	case item.Key == offsets.Through:
		e.ClusterID = item.Writer.ClusterID
		e.Generation = item.Writer.Generation
		e.Through = item.Index
		if item.Stamp != 0 {
			e.Time = time.Unix(0, item.Stamp).UTC()
		}
	case !item.Removed:
		setNested(e.StartOffsets, source, item.Key.Partition, item.Offset.String())
		if item.Writer.ClusterID != e.ClusterID {
			setNested(e.Writers, source, item.Key.Partition, item.Writer.ClusterID)
		}
	}
}

func setNested(m map[string]map[string]string, outer, inner, value string) {
	if m[outer] == nil {
		m[outer] = map[string]string{}
	}
	m[outer][inner] = value
}

// print writes YAML.
func (e *offsetsExport) print(w io.Writer) {
	progress := fmt.Sprintf("through index %d at %s", e.Through, e.Time.Format(time.RFC3339))
	if e.Through == 0 {
		progress = "INCOMPLETE: offsets may be missing or belong to an earlier cluster"
	}
	fmt.Fprintf(w, "# cluster id %s, generation %d, %s\n", e.ClusterID, e.Generation, progress)

	for _, source := range slices.Sorted(maps.Keys(e.StartOffsets)) {
		fmt.Fprintf(w, "%q:\n  start_offsets:\n", source)
		for _, partition := range slices.Sorted(maps.Keys(e.StartOffsets[source])) {
			note := ""
			if writer := e.Writers[source][partition]; writer != "" {
				note = " # written by the former cluster " + writer
			}
			fmt.Fprintf(w, "    %q: %q%s\n", partition, e.StartOffsets[source][partition], note)
		}
	}
}
