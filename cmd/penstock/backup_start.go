package main

import (
	"io"

	"github.com/spf13/cobra"
)

func (a *app) backupStartCommand() *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use:   "start",
		Short: "Start a full backup to the bucket now",
		Long: `Ask the leader to upload a full backup to backup.s3, ahead of its schedule. The command does not wait for the upload.
"penstock backup list" counts the backup once it is complete, and "penstock status" reports if it keeps failing.
Required role: admin.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			started, err := c.StartBackup(cmd.Context(), reason)
			if err != nil {
				return err
			}
			return a.print(started, func(w io.Writer) {
				row(w, "The leader will upload a full backup to "+started.Destination+".")
			})
		},
	}

	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return c
}
