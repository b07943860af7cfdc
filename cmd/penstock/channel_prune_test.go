package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
)

// sketch describes channels by their queues. "orders: work>failed audit" is the channel "orders" with the queues "work" and
// "audit", where "work" has a redrive to "failed". CreateQueue has made a queue whose name begins with "sqs".
type sketch []string

func (s sketch) specs() (all []spec.Channel) {
	for _, line := range s {
		name, queues, _ := strings.Cut(line, ":")
		c := spec.Channel{Name: name, Semantics: spec.AtLeastOnce, Order: spec.OrderNone}

		for i, text := range strings.Fields(queues) {
			queue, redrive, _ := strings.Cut(text, ">")
			e := spec.NewQueue(fmt.Sprint("e", i), queue)
			if redrive != "" {
				e.Queue.Redrive = redrive
				e.Retry.MaxAttempts = 3
			}
			if strings.HasPrefix(queue, "sqs") {
				e.Queue.SQS = &spec.QueueSQS{}
			}
			c.Emitters = append(c.Emitters, e)
		}

		c.ApplyDefaults()
		all = append(all, c)
	}
	return all
}

// pruneCase is one run of "channel apply --prune --scope=*" against a cluster that accepts every change.
type pruneCase struct {
	cluster, files sketch
	jobs           []apitype.Job
	responses      map[string]string // replace those of the cluster
	flags          string            // "--prune --scope=*" if empty

	wantChanges string // the requests that change something, in their order
	wantError   string // a part of it, or "" for success
}

func (c pruneCase) newCluster(t *testing.T) *fake {
	responses := map[string]string{"GET /v1/ledgers": "{}"}

	var channels []apitype.Channel
	for _, stored := range c.cluster.specs() {
		channels = append(channels, apitype.Channel{Name: stored.Name, Spec: stored.Canonical()})
		responses["DELETE /v1/channels/"+stored.Name] = "{}"
	}
	for _, declared := range c.files.specs() {
		responses["PUT /v1/channels/"+declared.Name] = "{}"
	}

	lists, err := json.Marshal(map[string]any{"channels": channels, "jobs": c.jobs})
	require.NoError(t, err)
	responses["GET /v1/channels"] = string(lists)
	responses["GET /v1/jobs"] = string(lists)

	maps.Copy(responses, c.responses)
	return newFake(t, responses)
}

func (c pruneCase) check(t *testing.T) {
	var declared []json.RawMessage
	for _, channel := range c.files.specs() {
		declared = append(declared, channel.Canonical())
	}
	file, err := json.Marshal(map[string]any{"channels": declared})
	require.NoError(t, err)

	f := c.newCluster(t)
	code, _, errs := cli(t, f, string(file), strings.Fields("channel apply -f - --yes "+cmp.Or(c.flags, "--prune --scope=*"))...)
	require.Contains(t, errs, c.wantError)
	require.Equal(t, c.wantError == "", code == exitOK, errs)

	var changes []string
	for _, request := range f.requests {
		if m := changeRequest.FindStringSubmatch(request); m != nil && !strings.Contains(request, "dry_run") {
			changes = append(changes, m[1]+" "+m[2])
		}
	}
	require.Equal(t, c.wantChanges, strings.Join(changes, ", "))
}

var changeRequest = regexp.MustCompile(`^(PUT|DELETE) /v1/channels/([\w-]+)`)

func checkPruneCases(t *testing.T, cases map[string]pruneCase) {
	for name, c := range cases {
		t.Run(name, c.check)
	}
}

func TestPruneDeletesOnlyTheChannelsOfNoFileAndNoSQSClient(t *testing.T) {
	cluster := sketch{"a: work", "celery: sqs-tasks", "old: stale"}

	checkPruneCases(t, map[string]pruneCase{
		"with the flag": {
			cluster:     cluster,
			files:       sketch{"a: work", "new"},
			wantChanges: "PUT a, PUT new, DELETE old",
		},
		"although the specs have keys of a later release": {
			cluster: cluster,
			files:   sketch{"a: work"},
			responses: map[string]string{"GET /v1/channels": `{"channels":[{"spec":{"name":"a"}},{"spec":{"name":"old","later":1}},
				{"spec":{"name":"celery","emitters":[{"queue":{"name":"sqs-tasks","sqs":{"later":1}}}]}}]}`},
			wantChanges: "PUT a, DELETE old",
		},
		"without it, although the plan lists the channels": {
			cluster:     cluster,
			files:       sketch{"a: work", "new"},
			flags:       "--discard",
			wantChanges: "PUT a, PUT new",
		},
		"a dry run": {
			cluster: cluster,
			files:   sketch{"a: work"},
			flags:   "--prune --scope=* --dry-run",
		},
		"a channel that is gone meanwhile": {
			cluster:     cluster,
			files:       sketch{"a: work"},
			responses:   map[string]string{"DELETE /v1/channels/old": "404 " + apitype.KindNoSuchChannel},
			wantChanges: "PUT a, DELETE old",
		},
		"an empty cluster": {
			files:       sketch{"a"},
			wantChanges: "PUT a",
		},
	})
}

func TestPruneChangesNothingIfFilesSeemToBeMissingOrTheClusterIsUnknown(t *testing.T) {
	checkPruneCases(t, map[string]pruneCase{
		"the files have none of the channels": {
			cluster:   sketch{"a"},
			files:     sketch{"other"},
			flags:     "--prune --scope=* --discard",
			wantError: "would delete all channels",
		},
		"a queue would lose its redrive target": {
			cluster:   sketch{"a: work", "old: audit failed"},
			files:     sketch{"a: work retries>failed"},
			wantError: `delete channel "old", but the queue retries has a redrive to its queue failed`,
		},
		"the channels cannot be listed": {
			cluster:   sketch{"a", "old"},
			files:     sketch{"a"},
			responses: map[string]string{"GET /v1/channels": "403 forbidden"},
			wantError: "list the channels",
		},
		"the jobs cannot be listed": {
			cluster:   sketch{"a", "old"},
			files:     sketch{"a"},
			responses: map[string]string{"GET /v1/jobs": "403 forbidden"},
			wantError: "list the jobs",
		},
	})
}

func TestADryRunOfPrunePredictsWhichChannelsAnUnfinishedJobKeeps(t *testing.T) {
	const dryRun = "--prune --scope=* --dry-run"
	cluster, files := sketch{"a: work", "old: audit failed"}, sketch{"a: work"}
	job := func(kind, channel, to string) []apitype.Job {
		return []apitype.Job{{ID: "j1", State: "running", Kind: kind, Channel: channel, To: to}}
	}

	checkPruneCases(t, map[string]pruneCase{
		"a move to its second queue": {
			cluster:   cluster,
			files:     files,
			jobs:      job(apitype.JobMove, "a", "failed"),
			flags:     dryRun,
			wantError: "job j1 is running",
		},
		"a move to a queue that has only the name of the channel": {
			cluster: cluster,
			files:   files,
			jobs:    job(apitype.JobMove, "a", "old"),
			flags:   dryRun,
		},
		"a replay to an emitter that has only the name of its queue": {
			cluster: cluster,
			files:   files,
			jobs:    job(apitype.JobDelivered, "a", "failed"),
			flags:   dryRun,
		},
		"its own job, after an unrelated one": {
			cluster:   cluster,
			files:     files,
			jobs:      append(job(apitype.JobDelivered, "a", "e0"), job(apitype.JobDelivered, "old", "e0")...),
			flags:     dryRun,
			wantError: "job j1 is running",
		},
		"--discard does not wait": {
			cluster: cluster,
			files:   files,
			jobs:    job(apitype.JobMove, "old", "work"),
			flags:   dryRun + " --discard",
		},
	})
}

func TestPruneDeletesARedriveTargetOnlyAfterAllItsSources(t *testing.T) {
	twoSources := sketch{"a", "b-target: audit failed", "c-source: plain one>failed", "d-source: two>failed", "e-other"}

	checkPruneCases(t, map[string]pruneCase{
		"both sources go": {
			cluster:     twoSources,
			files:       sketch{"a"},
			wantChanges: "PUT a, DELETE c-source, DELETE d-source, DELETE b-target, DELETE e-other",
		},
		"the second source stays": {
			cluster:     twoSources,
			files:       sketch{"a"},
			responses:   map[string]string{"DELETE /v1/channels/d-source": "409 conflict"},
			wantChanges: "PUT a, DELETE c-source, DELETE d-source, DELETE e-other",
			wantError:   `channel "d-source" stays`,
		},
		"the source belongs to an SQS client, even with --discard": {
			cluster:     sketch{"a", "celery: sqs-tasks>failed", "old: failed"},
			files:       sketch{"a"},
			flags:       "--prune --scope=* --discard",
			wantChanges: "PUT a",
			wantError:   `channel "celery" stays`,
		},
		"the files remove the redrive": {
			cluster:     sketch{"a: work>failed", "old: failed"},
			files:       sketch{"a: work"},
			wantChanges: "PUT a, DELETE old",
		},
		"the source is in the same channel": {
			cluster:     sketch{"a", "old: work>failed failed"},
			files:       sketch{"a"},
			wantChanges: "PUT a, DELETE old",
		},
		"the target moves to a channel in the files": {
			cluster:     sketch{"a: work>failed", "celery: sqs-tasks>failed", "old: failed"},
			files:       sketch{"a: work>failed", "heir: failed"},
			wantChanges: "DELETE old, PUT heir, PUT a",
		},
	})
}

func TestApplyTakesAChannelAfterThoseThatItsQueuesDependOn(t *testing.T) {
	checkPruneCases(t, map[string]pruneCase{
		"a chain of redrives": {
			files:       sketch{"a: plain one>two", "b: two>three", "c: audit three"},
			flags:       "--discard",
			wantChanges: "PUT c, PUT b, PUT a",
		},
		"a queue that another channel gives up": {
			cluster:     sketch{"z: audit work"},
			files:       sketch{"a: work", "z: audit"},
			flags:       "--discard",
			wantChanges: "PUT z, PUT a",
		},
		"a circle": {
			cluster:     sketch{"a: one", "b: two"},
			files:       sketch{"a: two", "b: one"},
			wantChanges: "PUT b, PUT a",
		},
	})
}

func TestPrunePassesDiscardOnOnlyIfItWasAskedFor(t *testing.T) {
	for flags, discards := range map[string]bool{"--prune --scope=*": false, "--prune --scope=* --discard": true} {
		f := pruneCase{cluster: sketch{"a", "old"}, files: sketch{"a"}}.newCluster(t)
		code, _, errs := cli(t, f, fileWith("a", ""), strings.Fields("channel apply -f - --yes "+flags)...)
		require.Zero(t, code, errs)

		deletion := f.requests[len(f.requests)-1]
		require.Contains(t, deletion, "DELETE /v1/channels/old")
		require.Equal(t, discards, strings.Contains(deletion, "discard"), deletion)
	}
}

func TestDryRunOfPruneCountsTheUnresolvedEventsOfAllEmitters(t *testing.T) {
	ledgers := map[string]string{
		"GET /v1/ledgers": `{"ledgers":[{"channel":"old","emitters":[{"pending":1,"dead":2},{"poison":4},{"delivered":8}]}]}`,
	}

	checkPruneCases(t, map[string]pruneCase{
		"they keep the channel": {
			cluster:   sketch{"a", "old"},
			files:     sketch{"a"},
			responses: ledgers,
			flags:     "--prune --scope=* --dry-run",
			wantError: "7 pending, dead or poison events",
		},
		"--discard drops them": {
			cluster:   sketch{"a", "old"},
			files:     sketch{"a"},
			responses: ledgers,
			flags:     "--prune --scope=* --dry-run --discard",
		},
	})
}
