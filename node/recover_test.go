package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/rescue"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/wal"
)

// A crash between the two renames of a log rewrite leaves no log in place. The next start or recovery must continue
// with the new log, and must not create an empty one.
func TestRecoveryInterruptedBetweenTheRenamesIsResumed(t *testing.T) {
	for _, next := range []string{"a recovery", "a start"} {
		bubble.Run(t, next, func(t *testing.T) {
			cfg := stoppedWithEvents(t)
			place, fresh := filepath.Join(cfg.Node.DataDir, logDir), filepath.Join(cfg.Node.DataDir, newLogDir)
			require.NoError(t, os.Rename(place, fresh))
			require.NoError(t, os.Mkdir(filepath.Join(cfg.Node.DataDir, damagedLogDir+"x"), 0o700))

			if next == "a start" {
				r := start(t, cfg)
				code, body := r.request("GET", "/v1/channels/orders/events", "", nil)
				require.Equal(t, 200, code, body)
				require.Equal(t, 3, strings.Count(body, "penstockindex"), body)
				r.stop()
				require.NoError(t, r.wait())
			} else {
				report, err := storage.Recover(cfg, storage.RecoverOptions{})
				require.NoError(t, err)
				require.Greater(t, report.LastIndex, uint64(3))
			}

			require.NoDirExists(t, fresh)
			require.DirExists(t, place)
		})
	}
}

// stoppedWithDamage returns a cleanly stopped node and the entry of its events. That entry is below the state and
// unreadable.
func stoppedWithDamage(t *testing.T) (cfg config.Config, lost uint64) {
	cfg = stoppedWithEvents(t)
	return cfg, damageEvents(t, cfg)
}

// damageEvents has the first entry with events unreadable.
func damageEvents(t *testing.T, cfg config.Config) (lost uint64) {
	dir := filepath.Join(cfg.Node.DataDir, logDir)
	var record wal.Record
	require.NoError(t, wal.Walk(vfs.OS, dir, func(r wal.Record) error {
		entry, err := command.DecodeEntry(r.Data)
		if err != nil || record.Index > 0 {
			return nil // of Raft's own
		}
		if kind, _, _ := command.Split(entry.Commands[0]); kind == command.KindRequest {
			record = r
		}
		return nil
	}))
	files, err := filepath.Glob(filepath.Join(dir, fmt.Sprintf("wal-%020d*", record.Segment)))
	require.NoError(t, err)
	require.Len(t, files, 1)
	overwrite(t, files[0], record.DataOffset(12), []byte("damage"))
	return record.Index
}

// The damage is above the state, so recovery cuts the log there and gives up the later entries. The log's mark once
// still recorded them, so a cluster of one was rejected as damaged at every later start.
func TestAClusterOfOneStartsAfterItsLogWasCut(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := stoppedWithEvents(t)
		r := start(t, cfg)
		for range 10 {
			code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader("4\n"))
			require.Equal(t, 200, code, body)
		}
		r.stop()
		require.NoError(t, r.wait())

		lost := damageEvents(t, cfg)
		require.NoError(t, os.Remove(filepath.Join(cfg.Node.DataDir, "fsm.db"))) // as if the last checkpoint were older than the damage

		done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, NoPause: true, Actor: "ops"})
		require.NoError(t, err)
		require.Equal(t, lost, done.CutAt)
		require.Greater(t, done.LastIndex, lost+1)

		for range 2 {
			r = start(t, cfg)
			code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader("5\n"))
			require.Equal(t, 200, code, body)
			r.stop()
			require.NoError(t, r.wait())
		}
	})
}

func reportsOf(t *testing.T, cfg config.Config) (reports, due []string) {
	reports, err := filepath.Glob(filepath.Join(cfg.Node.DataDir, reportPattern))
	require.NoError(t, err)
	due, err = filepath.Glob(filepath.Join(cfg.Node.DataDir, reportPattern+auditDue))
	require.NoError(t, err)
	return reports, due
}

func readReport(t *testing.T, path string) (r storage.RecoverReport) {
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, &r))
	return r
}

// From before its first change, a recovery has a report and a pending audit record, whichever step fails (P9). The next
// run completes the failed step.
func TestARecoveryThatFailsIsReportedAndAudited(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg, lost := stoppedWithDamage(t)
		plan, err := storage.Recover(cfg, storage.RecoverOptions{})
		require.NoError(t, err)
		require.Equal(t, []rescue.LostEntries{{First: lost, Last: lost}}, plan.Holes)
		reports, due := reportsOf(t, cfg)
		require.Empty(t, append(reports, due...), "a look")

		full := errors.New("no space left")
		n, err := storage.OpenOffline(cfg, nil)
		require.NoError(t, err)
		err = n.RecoverFrom(&storage.RecoverReport{Recovery: plan.Recovery, Actor: "ops", Reason: "two disks burnt"}, func(rescue.Recovery, uint64) (*wal.Log, error) {
			return nil, full
		})
		require.ErrorIs(t, err, full)
		require.ErrorContains(t, err, "nothing was changed")
		require.NoError(t, n.CloseOffline())
		reports, due = reportsOf(t, cfg)
		require.Len(t, reports, 1)
		require.Len(t, due, 1)
		failed := readReport(t, reports[0])
		require.Empty(t, failed.NewClusterID)
		require.Equal(t, "two disks burnt", failed.Reason)
		require.Empty(t, failed.DamagedLog)

		time.Sleep(time.Second) // a report is named after its time
		done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops", Reason: "again"})
		require.NoError(t, err)
		require.DirExists(t, done.DamagedLog)
		require.Equal(t, done.DamagedLog, readReport(t, done.Path).DamagedLog)
		r := start(t, cfg)
		require.Eventually(t, func() bool { _, due := reportsOf(t, cfg); return len(due) == 0 }, 20*time.Second, 10*time.Millisecond)
		code, body := r.request("GET", "/v1/audit", "", nil)
		require.Equal(t, 200, code, body)
		require.Equal(t, 2, strings.Count(body, `"cluster.recover"`), body)
		require.Equal(t, 1, strings.Count(body, `"unknown"`), body)
		code, body = r.request("GET", "/v1/channels/orders/events", "", nil)
		require.Equal(t, 200, code, body)
		require.NotContains(t, body, "penstockindex", "tail skips the lost entry")
		r.stop()
		require.NoError(t, r.wait())
	})
}

// An inspection recreates the log's lost mark, so it must record the doubt. The node does not start, before or
// after the inspection. Only a real recovery ends that.
func TestInspectionKeepsALogWithoutItsMarkInDoubt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := stoppedWithEvents(t)
		require.NoError(t, os.Remove(filepath.Join(cfg.Node.DataDir, logDir, "mark")))

		rejected := func(when string) {
			err := Run(t.Context(), cfg, quiet(t))
			require.Equal(t, datadir.ExitDamage, ExitCode(err), "%s: %v", when, err)
			require.ErrorContains(t, err, "a cluster of one has no other copy", when)
		}
		rejected("before")

		for range 2 {
			plan, err := storage.Recover(cfg, storage.RecoverOptions{})
			require.NoError(t, err)
			require.NotNil(t, plan.Doubt)
			require.Contains(t, strings.Join(plan.MayLose, "\n"), "the log's mark is lost")
			rejected("after a look")
		}

		done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops"})
		require.NoError(t, err)
		require.Contains(t, strings.Join(readReport(t, done.Path).MayLose, "\n"), "the log's mark is lost")

		r := start(t, cfg)
		require.Eventually(t, func() bool { _, due := reportsOf(t, cfg); return len(due) == 0 }, 20*time.Second, 10*time.Millisecond)
		code, body := r.request("GET", "/v1/audit", "", nil)
		require.Equal(t, 200, code, body)
		require.Contains(t, body, "the node was in doubt: the log's mark is lost")

		r.stop()
		require.NoError(t, r.wait())
	})
}

// Without a report nothing is changed.
func TestARecoveryThatCannotBeReportedIsNotBegun(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := stoppedWithEvents(t)
		before, err := os.ReadFile(filepath.Join(cfg.Node.DataDir, "identity"))
		require.NoError(t, err)

		plan, err := storage.Recover(cfg, storage.RecoverOptions{})
		require.NoError(t, err)
		n, err := storage.OpenOffline(cfg, nil)
		require.NoError(t, err)
		report := storage.RecoverReport{Recovery: plan.Recovery}

		// A directory in the place of the report's file makes writing the report fail.
		require.NoError(t, os.Mkdir(n.Dir.Join("recovered-"+report.At.Format("20060102T150405.000Z")+".json")+auditDue, 0o700))
		require.ErrorContains(t, n.RecoverFrom(&report, n.RewriteLog), "nothing was changed")
		require.NoError(t, n.CloseOffline())

		after, err := os.ReadFile(filepath.Join(cfg.Node.DataDir, "identity"))
		require.NoError(t, err)
		require.Equal(t, before, after)
	})
}

func TestARecoveryGivesOnlyLaterEventsNewBatchIDs(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)

		idsAfterStart := func() (kept, later string) {
			r := startExposed(t, cfg)
			m := r.node.machine
			at := func(index uint64) string {
				return m.BatchID(delivery.EmitterRef{}, event.Position{Index: index}, event.Position{Index: index})
			}
			kept, later = at(3), at(1000)
			r.stop()
			require.NoError(t, r.wait())
			return kept, later
		}

		kept, later := idsAfterStart()
		_, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops"})
		require.NoError(t, err)

		keptNow, laterNow := idsAfterStart()
		require.Equal(t, kept, keptNow)
		require.NotEqual(t, later, laterNow)
	})
}

// A node on an older copy of its disk gives the positions since that copy to other events. Only the recovery keeps their
// files from getting the names of earlier ones.
func TestARecoveredCopyOfADiskOverwritesNoDeliveredFile(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg, out, olderCopy := single(t), t.TempDir(), t.TempDir()

		// Each run of the node sends its events at the same pace, so that they get the same positions.
		var sent []string
		runAndSend := func(prefix string) {
			e := startExposed(t, cfg)
			defer e.end()

			for i := range 5 {
				data := fmt.Sprintf(`"%s-%d"`, prefix, i)
				sent = append(sent, data)
				e.post("/v1/channels/orders/events", data+"\n")
				time.Sleep(5 * time.Second)
			}
			e.until(func() bool { return e.node.machine.Overview().Pending == 0 })
		}

		e := startExposed(t, cfg)
		spec := fmt.Sprintf(`{"semantics":"at-least-once","order":"none","emitters":[{"name":"out","kind":"file","file":{"directory":%q}}]}`, out)
		code, body := e.request("PUT", "/v1/channels/orders", "application/json", strings.NewReader(spec))
		require.Equal(t, http.StatusCreated, code, body)
		e.end()

		require.NoError(t, os.CopyFS(olderCopy, os.DirFS(cfg.Node.DataDir)))
		runAndSend("original")

		// The same copy may be needed more than once.
		for _, prefix := range []string{"first", "second"} {
			require.NoError(t, os.RemoveAll(cfg.Node.DataDir))
			require.NoError(t, os.CopyFS(cfg.Node.DataDir, os.DirFS(olderCopy)))
			_, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, NoPause: true, Reason: "an older copy of the disk"})
			require.NoError(t, err)
			runAndSend(prefix)
		}

		files, err := filepath.Glob(filepath.Join(out, "*.ndjson"))
		require.NoError(t, err)
		var delivered []byte
		for _, file := range files {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			delivered = append(delivered, text...)
		}
		for _, data := range sent {
			require.Contains(t, string(delivered), data)
		}
	})
}
