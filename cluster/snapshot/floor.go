package snapshot

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"sync"
	"time"

	"penstock/cluster/hraft"
)

const (
	// pinTimeout is how long a transfer may make no progress before it no longer holds the floor.
	pinTimeout = 60 * time.Second

	// restoreRate is the lowest rate, in bytes per second, at which a receiver is expected to restore a state. It reports
	// no progress until it has finished.
	restoreRate = 1 << 20

	// copiesHeldFor is how long a hold counts as an obstacle to ReleaseCopies. That is called again well within this time
	// for as long as space is short.
	copiesHeldFor = 10 * time.Second

	// lowestLabel is the last of the entries that never hold a payload: the first configuration, and the first leader's no-op.
	lowestLabel = 2
)

// Floor is the only caller of Log.SetFloor. It passes the minimum of the state machine's floor and horizon,
// the older snapshot, all pins and all holds. With fewer than two snapshots it releases nothing.
//
// One lock covers choosing a label and raising the floor, so the log always holds a label in use (I3).
type Floor struct {
	log    *hraft.LogStore
	sm     State
	snaps  *Store
	logger *slog.Logger

	// Stalled, if set, must abort the transfer to a peer that makes no progress.
	Stalled func(peer string)
	// MustYield, if set, reports whether new events now need the space that a transfer to this peer holds.
	MustYield func(peer string) bool

	mu struct {
		sync.Mutex
		pins  map[*floorPin]struct{}
		holds map[*Hold]struct{}

		// At copiesHeldAt, a hold kept ReleaseCopies from deleting the copies below copiesHeld.
		copiesHeld   uint64
		copiesHeldAt time.Time
	}
}

// NewFloor makes the floor of a node.
func NewFloor(log *hraft.LogStore, sm State, snaps *Store, logger *slog.Logger) *Floor {
	k := &Floor{log: log, sm: sm, snaps: snaps, logger: logger}
	k.mu.pins = map[*floorPin]struct{}{}
	k.mu.holds = map[*Hold]struct{}{}
	return k
}

// floorPin holds the floor for one transfer. It lasts from Open until the receiver has all entries that this node
// had at that moment.
type floorPin struct {
	keeper   *Floor
	label    uint64
	target   uint64
	peer     string // "" until the transfer begins
	open     bool   // the snapshot is being sent, or restored there
	whole    bool   // all of it was read
	size     int64
	reached  uint64
	progress time.Time
}

// stallTimeout returns how long the transfer may go without progress in its current stage. There is no limit before the
// transfer begins, because only this node is working on it.
func (p *floorPin) stallTimeout() time.Duration {
	switch {
	case p.open && p.peer == "":
		return math.MaxInt64
	case p.open && p.whole:
		return pinTimeout + time.Duration(p.size/restoreRate)*time.Second
	}
	return pinTimeout
}

// pin chooses the label for a snapshot that is about to be sent and holds the floor there.
func (k *Floor) pin(m *Meta) (label, term uint64, p *floorPin, err error) {
	last, err := k.log.LastIndex()
	if err != nil {
		return 0, 0, nil, err
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	label = min(m.StateIndex, max(k.sm.Floor(), 1)-1)
	if base, _ := k.log.Base(); label < base {
		k.logger.Error("the log is cut above the floor", "base", base, "label", label)
		label = base
	}

	label = max(label, lowestLabel)
	if label > m.StateIndex {
		return 0, 0, nil, fmt.Errorf("the log begins above its state at %d", m.StateIndex)
	}

	term = m.StateTerm
	if label != m.StateIndex {
		if term, err = k.log.TermOf(label); err != nil {
			return 0, 0, nil, fmt.Errorf("read the term at %d: %w", label, err)
		}
	}

	p = &floorPin{keeper: k, label: label, target: last, open: true, size: m.Size, progress: time.Now()}
	k.mu.pins[p] = struct{}{}
	return label, term, p, nil
}

func (p *floorPin) release() {
	p.keeper.mu.Lock()
	defer p.keeper.mu.Unlock()
	delete(p.keeper.mu.pins, p)
}

func (p *floorPin) assign(peer string) {
	p.keeper.mu.Lock()
	defer p.keeper.mu.Unlock()
	p.peer = peer
	p.progress = time.Now()
}

// read records that the peer has read another piece, or the whole snapshot if err is io.EOF.
func (p *floorPin) read(err error) {
	p.keeper.mu.Lock()
	defer p.keeper.mu.Unlock()
	p.progress = time.Now()
	p.whole = p.whole || errors.Is(err, io.EOF)
}

// readerClosed releases the pin if no transfer took it over. Otherwise it restarts the stall timeout.
func (p *floorPin) readerClosed() {
	p.keeper.mu.Lock()
	defer p.keeper.mu.Unlock()

	p.open = false
	p.progress = time.Now()
	if p.peer == "" {
		delete(p.keeper.mu.pins, p)
	}
}

// Reached records the extent of a peer's log without its copied history. It ignores reports from before the installation, whose base
// is below the label.
func (k *Floor) Reached(peer string, base, last uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()

	for p := range k.mu.pins {
		if p.peer != peer || base < p.label {
			continue
		}
		if last >= p.target {
			delete(k.mu.pins, p)
		} else if last > p.reached {
			p.reached = last
			p.progress = time.Now()
		}
	}
}

// Advance raises the log's floor as far as possible. It aborts a transfer that has stalled for a minute, so
// a hung receiver cannot hold the log. Raft then starts another transfer with a newer label. It also aborts one that
// must yield, so a slow receiver cannot fill the log.
func (k *Floor) Advance() {
	behind, ok := k.snaps.Behind()
	if !ok || k.snaps.Pending() != nil {
		return
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	// The log also keeps the entry just before its floor.
	floor := min(behind+1, k.sm.Floor(), k.sm.Horizon()+1)
	unpinned := floor
	for p := range k.mu.pins {
		stalled := time.Since(p.progress) > p.stallTimeout()
		if stalled || k.yields(p, unpinned) {
			k.logger.Warn("a snapshot transfer no longer holds the floor",
				"peer", p.peer, "label", p.label, "reached", p.reached, "target", p.target, "stalled", stalled)
			delete(k.mu.pins, p)
			if p.open && k.Stalled != nil {
				go k.Stalled(p.peer)
			}
			continue
		}
		floor = min(floor, p.label)
	}

	for h := range k.mu.holds {
		floor = min(floor, h.next.Load())
	}

	k.log.SetFloor(floor)
}

// ReleaseCopies lets drop delete copied history below index, although it may lie above the horizon. It lowers the index to
// spare whatever else the floor protects, and reports whether only a hold is in the way. drop runs under the floor's lock, so
// that no hold can begin on the entries that it deletes, and it must not block.
func (k *Floor) ReleaseCopies(index uint64, drop func(below uint64)) (held bool) {
	// One snapshot is enough here, because the copies end before the snapshot with which the log began.
	oldest, ok := k.snaps.Oldest()
	if !ok || k.snaps.Pending() != nil {
		return false
	}

	k.mu.Lock()
	defer k.mu.Unlock()

	unneeded := min(index, oldest+1, k.sm.Floor())
	for p := range k.mu.pins {
		unneeded = min(unneeded, p.label+1)
	}

	unheld := unneeded
	for h := range k.mu.holds {
		unheld = min(unheld, h.next.Load())
	}

	drop(unheld)

	held = unneeded == index && unheld < index
	if held {
		k.mu.copiesHeld, k.mu.copiesHeldAt = index, time.Now()
	}
	return held
}

// wantedFrom returns the oldest entry that this node would keep if nothing held it.
func (k *Floor) wantedFrom() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()

	if time.Since(k.mu.copiesHeldAt) > copiesHeldFor {
		return k.sm.Horizon()
	}
	return max(k.sm.Horizon(), k.mu.copiesHeld)
}

// yields reports whether a pin must go, because the log needs space and could be deleted up to floor without it.
func (k *Floor) yields(p *floorPin, floor uint64) bool {
	obstructs := p.label+1 < floor
	return obstructs && p.peer != "" && k.MustYield != nil && k.MustYield(p.peer)
}

// NeedsEntriesBeforeLog reports whether the state needs a payload from before the start of the log.
func (k *Floor) NeedsEntriesBeforeLog() bool {
	base, _ := k.log.Base()
	return base > lowestLabel && k.sm.Floor() <= base
}

// Pinned returns the number of transfers that hold the floor.
func (k *Floor) Pinned() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.mu.pins)
}
