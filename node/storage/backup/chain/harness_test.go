package chain

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/hraft"
	"penstock/cluster/snapshot"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/wal"
	"penstock/wal/bucket"
)

// smallSizes cuts every upload into several parts, and ends an upload of the log after a few entries.
var smallSizes = Sizes{PartBytes: 400, LogBytes: 600}

// memoryStore is a bucket that can fail, and that is safe for concurrent use.
type memoryStore struct {
	mu      sync.Mutex
	objects objects
	fault   func(method, key string) error // if set, it is asked before each request
}

func newMemoryStore() *memoryStore { return &memoryStore{objects: objects{}} }

var errAway = errors.New("the bucket is away")

// failOn makes each request with that method fail, if its key contains the text.
func (s *memoryStore) failOn(method, text string) {
	s.setFault(func(m, key string) error {
		if m == method && strings.Contains(key, text) {
			return errAway
		}
		return nil
	})
}

func (s *memoryStore) setFault(fault func(method, key string) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

func (s *memoryStore) request(method, key string, effect func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.fault != nil {
		if err := s.fault(method, key); err != nil {
			return err
		}
	}
	return effect()
}

func (s *memoryStore) Put(_ context.Context, key string, data []byte, ifVersion string) (string, error) {
	return "", s.request("PUT", key, func() error {
		if ifVersion != bucket.Any { // Some stores have no conditional writes.
			return bucket.ErrRejected
		}
		s.objects[key] = data
		return nil
	})
}

func (s *memoryStore) Get(_ context.Context, key string, _ func()) (data []byte, _ string, err error) {
	err = s.request("GET", key, func() error {
		if data = s.objects[key]; data == nil {
			return bucket.ErrNotFound
		}
		return nil
	})
	return data, "", err
}

func (s *memoryStore) Delete(_ context.Context, key string) error {
	return s.request("DELETE", key, func() error {
		delete(s.objects, key)
		return nil
	})
}

// List has short pages, so that the parts of some uploads are on two of them.
func (s *memoryStore) List(_ context.Context, prefix, after string) (page []bucket.Listed, next string, err error) {
	const pageObjects = 25

	err = s.request("LIST", prefix, func() error {
		for _, key := range s.objects.keys() {
			if key <= after || !strings.HasPrefix(key, prefix) {
				continue
			}
			page = append(page, bucket.Listed{Key: key, Bytes: int64(len(s.objects[key]))})
			if len(page) == pageObjects {
				next = key
				break
			}
		}
		return nil
	})
	return page, next, err
}

// harness is a node with a real state machine, log and Uploader. It leads unless the test says otherwise. A test either
// takes the steps of the Uploader itself, or calls run.
type harness struct {
	*testbed.Bed
	t        *testing.T
	wal      *wal.Log
	store    *memoryStore
	uploader *Uploader
	schedule *schedule

	follows        atomic.Bool // a test may change it while the Uploader runs
	leaderProgress Progress    // what another leader has reported
	busyDuringFull bool        // entries arrive just before and just after a full backup freezes its state

	damaged uint64   // an entry that the Uploader cannot read, or 0
	repairs []uint64 // the entries whose repair it has asked for

	// replica applies the log a second time, in order to learn the state hash after every entry.
	replica *fsm.Machine
	hashes  map[uint64]string
}

func inVirtualTime(t *testing.T, test func(*testing.T, *harness)) {
	synctest.Test(t, func(t *testing.T) {
		bed, log := testbed.NewOnWAL(t)
		h := &harness{
			Bed:    bed,
			t:      t,
			wal:    log,
			store:  newMemoryStore(),
			hashes: map[uint64]string{},
		}

		var err error
		h.replica, err = fsm.Detached(bytes.NewReader(h.snapshot()))
		require.NoError(t, err)

		h.Put(spec.Channel{
			Name:      "orders",
			Semantics: spec.AtLeastOnce,
			Order:     spec.OrderNone,
			Emitters:  []spec.Emitter{{Name: "out", Kind: spec.KindStdout, Batch: spec.Batch{Events: 1}}},
		})
		h.Own(h.Emitter("orders", "out"), "n1")
		h.restartUploader()
		test(t, h)
	})
}

// restartUploader replaces the Uploader by one that knows nothing yet.
func (h *harness) restartUploader() {
	cfg := Config{
		FullEvery: time.Hour,
		LogEvery:  10 * time.Second,
		Keep:      2,
		Timeout:   30 * time.Minute,
		HoldFor:   15 * time.Minute,
		Sizes:     smallSizes,
	}
	h.uploader = New(cfg, Deps{
		Cluster:        h,
		Machine:        h.Machine,
		Log:            h.wal,
		Take:           h.take,
		Connect:        func(context.Context) (bucket.Store, error) { return h.store, nil },
		LeaderProgress: func() (Progress, bool) { return h.leaderProgress, h.leaderProgress != Progress{} },
		Logger:         slog.New(slog.DiscardHandler),
	})
	h.schedule = &schedule{Uploader: h.uploader}
}

func (h *harness) IsLeader() bool      { return !h.follows.Load() }
func (h *harness) Repair(index uint64) { h.repairs = append(h.repairs, index) }

func (h *harness) Status() cluster.Status {
	return cluster.Status{ClusterID: someCluster, LastIndex: h.Applied()}
}

// Committed is the applied index if the log has that entry of the state, as for a cluster without a leader.
func (h *harness) Committed() uint64 {
	applied, term := h.Machine.Applied()
	var last raft.Log
	if err := h.wal.GetLog(applied, &last); err != nil || last.Term != term {
		return 0
	}
	return applied
}

func (h *harness) HoldLog() *snapshot.Hold {
	return snapshot.NewFloor(hraft.NewLogStore(damagedLog{h.wal, h}), h.Machine, nil, nil).Hold()
}

// damagedEntry is the error for an entry whose checksum is wrong.
type damagedEntry uint64

func (damagedEntry) Error() string     { return "the entry is damaged" }
func (e damagedEntry) Damaged() uint64 { return uint64(e) }

// damagedLog cannot read the entry harness.damaged.
type damagedLog struct {
	*wal.Log
	h *harness
}

func (l damagedLog) GetLog(index uint64, out *raft.Log) error {
	if index == l.h.damaged {
		return damagedEntry(index)
	}
	return l.Log.GetLog(index, out)
}

func (h *harness) snapshot() []byte {
	frozen, err := h.Machine.Snapshot()
	require.NoError(h.t, err)

	var state bytes.Buffer
	_, err = frozen.WriteTo(&state)
	require.NoError(h.t, errors.Join(err, frozen.Close()))
	return state.Bytes()
}

func (h *harness) entry(index uint64) archive.Entry {
	var stored raft.Log
	require.NoError(h.t, h.wal.GetLog(index, &stored))
	return backup.EntryOf(stored)
}

// take stands in for backup.Source.Take.
func (h *harness) take(ctx context.Context, _ backup.Trigger, to backup.Destination) error {
	if h.busyDuringFull {
		h.Commit(command.Tick{})
	}

	header := archive.Header{ClusterID: someCluster, Base: max(h.Machine.Horizon(), archive.MinBase+1) - 1}
	header.BaseTerm = h.entry(header.Base).Term
	header.Index, header.Term = h.Machine.Applied()
	_, header.StateHash, _ = h.Machine.StateHash()
	state := h.snapshot()

	if h.busyDuringFull {
		h.traffic(1)
	}

	return to(ctx, header, func(w io.Writer) error {
		return archive.Write(w, header, bytes.NewReader(state), func(index uint64) (archive.Entry, error) { return h.entry(index), nil })
	})
}

// traffic sends one event each minute, and delivers all but the latest two. So the horizon keeps rising, and every state
// needs some of the log before it.
func (h *harness) traffic(events int) {
	for range events {
		h.Advance(time.Minute)
		h.Send("orders", "")

		if e := h.Emitter("orders", "out"); e.Pending > 2 {
			oldest := e.LowWater + 1
			require.Equal(h.t, command.OK, h.Report(e, command.Outcome{First: oldest, Last: oldest, Kind: delivery.Delivered}))
			h.Commit(command.Yield{Index: h.Machine.Floor()})
		}
	}
}

// step lets the schedule look once. The first look takes a full backup.
func (h *harness) step() {
	h.t.Helper()
	require.NoError(h.t, h.schedule.step(h.t.Context()))
}

// takeFull lets enough time pass for a full backup to be due.
func (h *harness) takeFull() {
	h.t.Helper()
	h.Advance(time.Hour)
	h.step()
}

// makeCheckDue acts as if the interval between two checks had passed.
func (h *harness) makeCheckDue() { h.schedule.checked = h.schedule.checked.Add(-checkInterval) }

func (h *harness) uploadLog() {
	h.t.Helper()
	require.NoError(h.t, h.uploader.uploadLog(h.t.Context()))
}

// run starts the loops of the Uploader, and stops them at the end of the test.
func (h *harness) run() {
	ctx, stop := context.WithCancel(h.t.Context())
	var running sync.WaitGroup
	running.Go(func() { h.uploader.Run(ctx) })

	h.t.Cleanup(func() {
		stop()
		running.Wait()
	})
	h.wait(5 * time.Second)
}

// wait lets time pass for the loops of the Uploader. The cluster's time stands still meanwhile.
func (h *harness) wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (h *harness) catalog() *Catalog {
	catalogs, err := List(h.t.Context(), h.store, "")
	require.NoError(h.t, err)
	require.Len(h.t, catalogs, 1)
	return catalogs[0]
}

func (h *harness) saved() uint64 { return h.uploader.State().Saved.Index }

// hashAt returns the hash of the state after an entry.
func (h *harness) hashAt(index uint64) string {
	applied, _ := h.replica.Applied()
	for next := applied + 1; next <= index; next++ {
		if e := h.entry(next); e.Command {
			_, err := h.replica.Apply(e.Index, e.Term, e.Data)
			require.NoError(h.t, err)
		}
		_, h.hashes[next], _ = h.replica.StateHash()
	}
	return h.hashes[index]
}

// requireRestores checks that the request gives a valid backup, with the state and the log that the node had at index.
func (h *harness) requireRestores(request Request, index uint64) *Fetched {
	h.t.Helper()
	fetched, err := Fetch(h.t.Context(), h.store, request)
	require.NoError(h.t, err, "fetch entry %d", index)

	stream := fetched.Open(h.t.Context())
	data, err := io.ReadAll(stream)
	require.NoError(h.t, errors.Join(err, stream.Close()), "write the backup of entry %d", index)

	summary, err := backup.Verify(bytes.NewReader(data))
	require.NoError(h.t, err, "verify the backup of entry %d", index)
	require.Equal(h.t, h.hashAt(index), summary.StateHash, "the state after entry %d", index)
	require.Equal(h.t, h.entry(summary.Base).Term, summary.BaseTerm)

	r, err := archive.NewReader(bytes.NewReader(data))
	require.NoError(h.t, err)
	require.NoError(h.t, r.Entries(func(got archive.Entry) error {
		want := h.entry(got.Index)
		same := got.Term == want.Term && got.Command == want.Command && slices.Equal(got.Data, want.Data)
		require.True(h.t, same, "entry %d differs in the backup of entry %d", got.Index, index)
		return nil
	}))
	return fetched
}

// requireRestoresFrom checks every moment from an entry up to the present.
func (h *harness) requireRestoresFrom(first uint64) {
	h.t.Helper()
	for index := first; index <= h.Applied(); index++ {
		h.requireRestores(Request{BeforeIndex: index + 1}, index)
	}
	h.requireRestores(Request{}, h.Applied())
}
