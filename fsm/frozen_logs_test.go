package fsm

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/testkit/frozen"
)

// frozenLogs lists the files with logs that a release has recorded, and the highest feature level in each. A level gets
// its line when it is released. A missing file is recorded anew, which only that release may do.
var frozenLogs = []struct {
	path  string
	level uint64
}{
	{"testdata/format/v1/logs.json.gz", firstLevel},
	{"testdata/format/v1/logs-of-every-command.json.gz", firstLevel},
	{"testdata/format/v1/logs-of-level-2.json.gz", secondLevel},
}

// frozenEntry is an entry of a log, and what the release that wrote it has made of it.
type frozenEntry struct {
	Index, Term uint64
	Data        []byte
	Hash        string           // of the state after the entry
	Statuses    []command.Status // of its commands; the first file has none
}

// Applying the committed logs must give the recorded state hash after every entry. Two releases share a cluster during
// an upgrade, and a later one applies the log of a backup. So a rule may change only for entries after a new feature
// level.
func TestFrozenLogsGiveTheSameStatesForEver(t *testing.T) {
	for _, file := range frozenLogs {
		for i, log := range readFrozenLogs(t, file.path, file.level) {
			m := newHarness(t).m
			for _, want := range log {
				got := applyFrozen(t, m, want.Index, want.Term, want.Data)

				require.Equal(t, want.Hash, got.Hash, "%s: log %d, entry %d", file.path, i, want.Index)
				if want.Statuses != nil {
					require.Equal(t, want.Statuses, got.Statuses, "%s: log %d, entry %d", file.path, i, want.Index)
				}
			}
		}
	}
}

// The frozen logs guard only the rules that they reach, and a rejected command reaches none.
func TestEveryReleasedCommandSucceedsInAFrozenLog(t *testing.T) {
	var succeeded []command.Command
	var releasedLevel uint64
	for _, file := range frozenLogs {
		releasedLevel = max(releasedLevel, file.level)
		for _, log := range readFrozenLogs(t, file.path, file.level) {
			succeeded = append(succeeded, successfulCommands(t, log)...)
		}
	}

	kinds := map[command.Kind]bool{}
	jobs := map[string]bool{}
	for _, c := range succeeded {
		kinds[c.Kind()] = true
		if start, ok := c.(command.JobStart); ok {
			jobs[sortOfJob(start)] = true
		}
	}

	for kind := command.KindClusterInit; kind <= command.LastKind; kind++ {
		if commands[kind].needs.level <= releasedLevel {
			require.True(t, kinds[kind], "no frozen log has a successful %s", kind)
		}
	}
	for _, sort := range []string{"move task", "one event", "range", "dead letters"} {
		require.True(t, jobs[sort], "no frozen log starts this job: %s", sort)
	}
}

func sortOfJob(start command.JobStart) string {
	switch {
	case start.Move:
		return "move task"
	case start.Seq != 0:
		return "one event"
	case start.FromLog:
		return "range"
	}
	return "dead letters"
}

func successfulCommands(t *testing.T, log []frozenEntry) (succeeded []command.Command) {
	for _, e := range log {
		entry, err := command.DecodeEntry(e.Data)
		require.NoError(t, err)

		for i, status := range e.Statuses {
			if status != command.OK {
				continue
			}
			c, err := command.Decode(entry.Commands[i])
			require.NoError(t, err)
			succeeded = append(succeeded, c)
		}
	}
	return succeeded
}

// applyFrozen applies an entry, and returns what this build makes of it.
func applyFrozen(t *testing.T, m *Machine, index, term uint64, data []byte) frozenEntry {
	results, err := m.Apply(index, term, data)
	require.NoError(t, err)

	e := frozenEntry{Index: index, Term: term, Data: data}
	_, e.Hash, _ = m.StateHash()
	for _, result := range results {
		e.Statuses = append(e.Statuses, statusOf(result))
	}
	return e
}

func readFrozenLogs(t *testing.T, path string, level uint64) (logs [][]frozenEntry) {
	if frozen.Missing(t, path) {
		recordFrozenLogs(t, path, level)
	}

	text, err := gzip.NewReader(bytes.NewReader(frozen.Read(t, path, nil)))
	require.NoError(t, err)
	require.NoError(t, json.NewDecoder(text).Decode(&logs))
	require.NotEmpty(t, logs)
	return logs
}

// recordFrozenLogs writes the logs of some worlds that rise to the given feature level.
func recordFrozenLogs(t *testing.T, path string, level uint64) {
	const worlds, rounds = 8, 120

	logs := make([][]frozenEntry, worlds)
	for seed := range logs {
		replica := newHarness(t).m
		w := newWorld(t, uint64(seed))
		w.level = level
		w.each = func(index, term uint64, data []byte, _ [][]byte) {
			logs[seed] = append(logs[seed], applyFrozen(t, replica, index, term, data))
		}
		w.runWithEveryCommand(rounds)
	}

	var file bytes.Buffer
	text := gzip.NewWriter(&file)
	require.NoError(t, json.NewEncoder(text).Encode(logs))
	require.NoError(t, text.Close())
	require.NoError(t, os.WriteFile(path, file.Bytes(), 0o644))
}
