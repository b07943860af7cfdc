// Command compare measures Penstock on this machine: against NATS JetStream, hashicorp/raft and PostgreSQL, or against
// another setup of itself. The servers run on loopback, one system at a time. Every number is
// a median. "make bench" runs this command, and lets it write its tables into bench/RESULTS.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

// options are the flags of the command.
type options struct {
	binary, old, dir, doc string
	seconds               float64
	turn                  time.Duration
	rounds, runs, events  int
	parts                 []string
	only                  string
	host                  *disturbance // of the current part
}

// comparisons are the values of -parts. Each returns its tables as Markdown.
var comparisons = map[string]func(context.Context, options) (string, error){
	"ingest":          compareIngest,
	"emit":            compareEmit,
	"outbox":          compareOutbox,
	"tls":             compareTLS,
	"builds":          compareBuilds,
	"single":          compareSingle,
	"slow":            compareSlow,
	"filters":         compareFilters,
	"traces":          compareTraces,
	"connectors":      compareConnectors,
	"distant":         compareDistant,
	"queues":          compareQueues,
	"scale":           measureScale,
	"commands":        measureCommands,
	"transforms":      compareTransforms,
	"webhooks":        compareWebhooks,
	"delivery-builds": compareDeliveryBuilds,
}

func (o *options) duration() time.Duration { return time.Duration(o.seconds * float64(time.Second)) }

func (o *options) warmUpTime() time.Duration { return min(time.Second, o.duration()/3) }

func main() {
	if len(os.Args) > 1 && os.Args[1] == "peer" {
		if err := peer(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, "compare peer:", err)
			os.Exit(1)
		}
		return
	}

	var o options
	parts := ""
	flag.StringVar(&o.binary, "binary", "bin/penstock", "the penstock under test")
	flag.StringVar(&o.dir, "dir", os.TempDir(), "a directory on the disk to measure")
	flag.StringVar(&o.doc, "doc", "", "document to write the tables into (default: standard output)")
	flag.StringVar(&o.old, "old", "", "another penstock to compare with, in the parts builds, delivery-builds, single, queues and webhooks")
	flag.Float64Var(&o.seconds, "seconds", 3, "duration of one measurement")
	flag.DurationVar(&o.turn, "turn", 500*time.Millisecond, "how long one system runs before the next, in the parts single, queues and webhooks")
	flag.IntVar(&o.rounds, "rounds", 5, "repetitions in the parts single, slow, webhooks, ingest, emit, filters, outbox and connectors")
	flag.IntVar(&o.runs, "runs", 7, "repetitions in the other parts")
	flag.StringVar(&parts, "parts", "ingest,emit,filters,outbox,tls", "comma-separated list of: single, slow, queues, ingest, webhooks, emit, filters, transforms, outbox, tls, traces, connectors, distant, scale, commands, builds, delivery-builds")
	flag.IntVar(&o.events, "events", 600_000, "events in one run of the part connectors, and in the large input of commands")
	flag.StringVar(&o.only, "only", "", "in the parts slow and ingest, measure only systems whose name contains this text; in the others that support it, only such rows")
	flag.Parse()
	o.parts = strings.Split(parts, ",")

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "compare:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flag.Arg(0))
	}
	for _, part := range o.parts {
		if comparisons[part] == nil {
			return fmt.Errorf("-parts: unknown part %q", part)
		}
	}
	if o.rounds < 1 || o.runs < 1 {
		return errors.New("-rounds and -runs must be at least 1")
	}
	if o.seconds <= 0 || o.turn <= 0 {
		return errors.New("-seconds and -turn must be more than 0")
	}

	dir, err := os.MkdirTemp(o.dir, "penstock-compare-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	o.dir = dir

	if err := touchMemory(dir); err != nil {
		return err
	}
	if err := awaitSteadyDisk(dir); err != nil {
		return err
	}

	for _, part := range o.parts {
		o.host = new(disturbance)
		text, err := comparisons[part](ctx, o)
		if err != nil {
			return fmt.Errorf("%s: %w", part, err)
		}
		if err := publish(o.doc, part, text); err != nil {
			return err
		}
	}
	return nil
}

// publish puts text between the marks of a part in the document, or prints it.
func publish(doc, part, text string) error {
	if doc == "" {
		_, err := fmt.Println(text)
		return err
	}

	b, err := os.ReadFile(doc)
	if err != nil {
		return err
	}

	begin, end := "<!-- "+part+": written by make bench -->\n", "<!-- end of "+part+" -->"
	before, rest, found := strings.Cut(string(b), begin)
	_, after, closed := strings.Cut(rest, end)
	if !found || !closed {
		return fmt.Errorf("%s has no place for %s between %q and %q", doc, part, begin, end)
	}
	return os.WriteFile(doc, []byte(before+begin+"\n"+text+"\n"+end+after), 0o644)
}
