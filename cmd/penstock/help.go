package main

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// The help lists commands in the order in which they are added, so that the common ones come first.
func init() { cobra.EnableCommandSorting = false }

func (a *app) addCommands(root *cobra.Command) {
	section := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, c := range commands {
			c.GroupID = title
			root.AddCommand(c)
		}
	}

	section("Everyday commands",
		a.statusCommand(),
		a.channelCommand(),
		a.emitterCommand(),
		a.sendCommand(),
		a.tailCommand(),
		a.searchCommand(),
		a.explainCommand(),
		a.dlqCommand(),
		a.replayCommand(),
		a.delayedCommand(),
		a.jobCommand(),
		a.ledgerCommand(),
	)
	section("Running a cluster",
		a.serverCommand(),
		a.configCommand(),
		a.clusterCommand(),
		a.healthCommand(),
		a.backupCommand(),
		a.restoreCommand(),
	)
	section("Security", a.tokenCommand(), a.secretCommand(), a.tlsCommand(), a.auditCommand())
	section("Connectors", a.sourceCommand(), a.connectorCommand(), a.offsetsCommand())
	section("Tools", a.devCommand(), a.topCommand(), a.benchCommand(), a.drillCommand(), a.walCommand())

	root.AddCommand(a.versionCommand(), a.idleCommand(), a.queueHintCommand())
}

// synonyms maps the words that users of Kafka, NATS and SQS try first to our commands, by parent command.
var synonyms = map[string]map[string]string{
	"penstock": {
		"topic":    "channel",
		"topics":   "channel",
		"stream":   "channel",
		"consumer": "emitter",
		"produce":  "send",
		"publish":  "send",
		"consume":  "tail",
		"receive":  "tail",
		"lag":      "status",
		"redrive":  "dlq replay",
	},
	"channel": {"create": "apply", "update": "apply", "edit": "apply", "describe": "show", "get": "show"},
	"emitter": {"describe": "show", "get": "show", "redrive": "move"},
	"dlq":     {"redrive": "replay", "retry": "replay", "purge": "discard", "delete": "discard"},
	"offsets": {"reset": "`penstock replay CHANNEL/EMITTER --since 1h`"},
}

// useShortSwitches makes the help of every command say "--yes" where pflag would say "--yes[=true|false]".
func useShortSwitches(root *cobra.Command) {
	usage := root.UsageFunc()
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		shortenSwitches(cmd.LocalFlags())
		shortenSwitches(cmd.InheritedFlags())
		return usage(cmd)
	})
}

// shortenSwitches hides the method IsBoolFlag, by which pflag decides to list a flag's two values.
func shortenSwitches(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = struct{ pflag.Value }{f.Value}
		}
	})
}

// queueHintCommand is a hidden "queue" command that points SQS users to the right commands. It always fails, so that no script
// mistakes it for a real one.
func (a *app) queueHintCommand() *cobra.Command {
	const directions = `a queue is an emitter with "kind: queue". Workers use any SQS client, and you manage it with these commands:
  penstock emitter list                                   # list queues and their backlog
  penstock emitter show CHANNEL/EMITTER                   # count waiting, leased and delayed events
  penstock emitter move CHANNEL/EMITTER                   # redrive a dead-letter queue
  penstock emitter purge CHANNEL/EMITTER --reason TEXT    # drop pending events
  penstock channel apply -f FILE                          # create or change a queue`

	return &cobra.Command{
		Use:                "queue",
		Aliases:            []string{"queues"},
		Long:               "In Penstock, " + directions,
		Hidden:             true,
		DisableFlagParsing: true,
		RunE:               func(*cobra.Command, []string) error { return usageError{errors.New(directions)} },
	}
}
