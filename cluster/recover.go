package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/snapshot"
	"penstock/cluster/uid"
)

// RecoverConfig says what one node is to be recovered from. Its directory is locked and its log and state are open, by the caller.
type RecoverConfig struct {
	NodeID, Name, DataDir string
	// Lost are the entries of the log that cannot be read; Last 0: nobody knows how many from First on.
	Lost []LostEntries
	// Unknown is the first entry above the state that this version cannot apply, when the operator has the log cut there; nil: it is not.
	Unknown *UnknownEntry
	// Mark is how far the log's own mark says that it reached, when damage was or is at its end; 0: nothing is known to be cut off.
	Mark uint64
	// Anew gives a log that holds what can be read of this one up to an index, and something in the place of each entry that is lost. It is asked for
	// when there are Holes, before anything is changed; the caller puts it in the place of this one once Recover is done.
	Anew   func(found Recovery, last uint64) (Log, error)
	Logger *slog.Logger
}

// UnknownEntry is an entry that the state machine of this version does not know.
type UnknownEntry struct {
	Index uint64 `json:"index"`
	Why   string `json:"why"`
}

// LostEntries is a run of entries that cannot be read, inclusive.
type LostEntries struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last,omitempty"`
}

// Recovery is what recovering a cluster from one node does, and what may be lost by it. It is the report.
type Recovery struct {
	At           time.Time `json:"at"`
	Node         string    `json:"node"`
	Cluster      string    `json:"cluster"`
	OldClusterID string    `json:"old_cluster_id"`
	NewClusterID string    `json:"new_cluster_id,omitempty"` // once it is done
	// FirstIndex to LastIndex is what the log holds, in terms up to Term; State the index of the newest state on this disk.
	FirstIndex uint64 `json:"first_index"`
	LastIndex  uint64 `json:"last_index"`
	Term       uint64 `json:"term"`
	State      uint64 `json:"state_index"`
	Floor      uint64 `json:"floor"`
	// Voters were those of the newest configuration in the log; they are replaced by this node alone.
	Voters []string `json:"voters"`
	// Unproven are entries at the end of the log that no state of this disk shows to be committed: acknowledged ones among them, and
	// perhaps some whose outcome their producers never learned. All of them become committed.
	Unproven uint64 `json:"unproven_entries"`
	// Others is what this node last knew of the others' logs.
	Others []RecoveredPeer `json:"others"`
	Holes  []LostEntries   `json:"holes,omitempty"` // unreadable or gone, covered by the state: only their payload is lost
	CutAt  uint64          `json:"cut_at,omitempty"`
	// Unknown is an entry that this version cannot apply: the log is cut there when CutAt says so, too, else nothing can be recovered.
	Unknown *UnknownEntry `json:"unknown_entry,omitempty"`
	// Rebuilt are files that are damaged or gone: they are put aside and made anew.
	Rebuilt []string `json:"rebuilt,omitempty"`
	// Doubt: this node's own log may lack entries that it acknowledged. nil: nothing says so.
	Doubt *RecoveredDoubt `json:"doubt,omitempty"`
	// StateTerms are the terms of the entries that the states on this disk end with, by index.
	StateTerms map[uint64]uint64 `json:"-"`
	// ConfigIndex is the entry that makes this node the only voter, once it is done.
	ConfigIndex uint64 `json:"config_index,omitempty"`

	cut uint64 // what is kept ends here
}

// RecoveredDoubt is what says that a node's log is shorter than what the node acknowledged. Recovering from it ends the doubt by giving up what
// is missing, so it must be told before.
type RecoveredDoubt struct {
	Why string `json:"why"`
	// Reached is how far the log is known to have gone, 0 when nobody knows; Missing of that at least are not here.
	Reached uint64    `json:"log_reached,omitempty"`
	Missing uint64    `json:"missing,omitempty"`
	Since   time.Time `json:"since,omitzero"`
}

func (d *RecoveredDoubt) String() string {
	out := "This node is in doubt: its own log may lack entries that it acknowledged (" + d.Why + ")."
	if d.Missing > 0 {
		return out + fmt.Sprintf(" It reached %d: at least %d entries are missing, and become lost for the cluster.", d.Reached, d.Missing)
	}
	return out + " How many nobody can tell from here; they become lost for the cluster."
}

// RecoveredPeer is one of the nodes that are given up.
type RecoveredPeer struct {
	ID string `json:"id"`
	// LastIndex is where its log ended when this node last heard of it, which may be long ago.
	LastIndex uint64 `json:"last_index"`
	// Missing entries at least were on it and are not here.
	Missing uint64 `json:"missing"`
}

// MayLose tells in words what may be lost.
func (r *Recovery) MayLose() []string {
	out := []string{
		"Whatever was acknowledged by the others and had not reached this disk is lost for good. Nobody can tell from here how much that is.",
	}
	if r.Doubt != nil {
		out = append(out, r.Doubt.String())
	}
	for _, p := range r.Others {
		if p.Missing > 0 {
			out = append(out, fmt.Sprintf("Node %s held at least %d entries that are not here (its log ended at %d). If its disk can be read, recover that node instead.", p.ID, p.Missing, p.LastIndex))
		}
	}
	if u := r.Unknown; u != nil && u.Index == r.CutAt {
		out = append(out, fmt.Sprintf("The log is cut at entry %d, which this version does not know (%s). It and the %d entries behind it are lost for the cluster. No node "+
			"of this version acknowledged any of them; a leader of a later version may have.", u.Index, u.Why, r.LastIndex-u.Index))
	} else if r.CutAt > 0 {
		out = append(out, fmt.Sprintf("The log of this node is damaged at %d, above its state: it is cut there. What stood behind is kept apart as files, and is lost for the cluster.", r.CutAt))
	}
	for _, h := range r.Holes {
		out = append(out, fmt.Sprintf("Entries %d to %d of this node's log are damaged or gone. Their effects are in its state; their payload is lost, for reading and for delivery.", h.First, h.Last))
	}
	for _, name := range r.Rebuilt {
		line := fmt.Sprintf("The file %s is damaged or gone: it is made anew.", name)
		if name == bookName {
			line += " How far the logs of the other nodes went is not known."
		}
		out = append(out, line)
	}
	if r.Unproven > 0 {
		out = append(out, fmt.Sprintf("The last %d entries of the log become committed, also those whose producers never got an answer.", r.Unproven))
	}
	return append(out, "The other nodes must never start again from their present disks. Those that reach this one refuse to; two that reach only each other would go on as the old cluster.")
}

// recovering is a node's directory opened for it.
type recovering struct {
	*Cluster
	cfg  RecoverConfig
	plan *Recovery
	kept Log // what is the log afterwards
	// noted is how far this node knows its log to have gone, when that is further than it goes: an older log that was put back has a mark of its own.
	noted logEnd
}

// PlanRecover looks at what a node holds and changes nothing. Whoever opened the log noted the doubt of one whose mark is lost (NoteDoubt).
func PlanRecover(cfg RecoverConfig, log Log, sm StateMachine) (*Recovery, error) {
	r, err := openRecovering(cfg, log, sm)
	if err != nil {
		return nil, fmt.Errorf("recover from %s: %w", cfg.DataDir, err)
	}
	defer r.close()
	return r.plan, nil
}

// Recover makes the node the only voter of a cluster with a new id, which keeps everything that its log and its state hold. Repeated
// after a crash it does what is left. Raft must not have been started over the log since it was opened.
func Recover(cfg RecoverConfig, log Log, sm StateMachine) (*Recovery, error) {
	r, err := openRecovering(cfg, log, sm)
	if err != nil {
		return nil, fmt.Errorf("recover from %s: %w", cfg.DataDir, err)
	}
	defer r.close()
	if err := r.writeAnew(); err != nil {
		return r.plan, fmt.Errorf("recover from %s: %w; nothing was changed", cfg.DataDir, err)
	}
	if err := r.do(); err != nil {
		return r.plan, fmt.Errorf("recover from %s: %w; recovering again does what is left", cfg.DataDir, err)
	}
	return r.plan, nil
}

func openRecovering(cfg RecoverConfig, log Log, sm StateMachine) (*recovering, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	c := &Cluster{cfg: Config{NodeID: cfg.NodeID, Name: cfg.Name, DataDir: cfg.DataDir}, logger: cfg.Logger, log: hraft.NewLogStore(log), sm: sm}
	var err error
	if c.id, err = readIdentity(c.cfg.dir(), cfg.NodeID, cfg.Name); err != nil {
		return nil, err
	}
	if c.id.ClusterID.IsZero() {
		return nil, errors.New("this node never belonged to a cluster: there is nothing to recover")
	}
	r := &recovering{Cluster: c, cfg: cfg, plan: &Recovery{}, kept: log}
	if err := r.openMemory(); err != nil {
		return nil, err
	}
	if c.snaps, err = snapshot.Open(c.cfg.dir(), c.log, c.logger, func() {}); err == nil {
		c.floor = snapshot.NewFloor(c.log, c.sm, c.snaps, c.logger)
		c.snaps.Floor = c.floor
		err = r.look()
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// openMemory opens what this node knows of the others, and its vote. Neither is needed: the others are given up, and nobody else votes in the
// cluster that is made. What is damaged is made anew (rebuild).
func (r *recovering) openMemory() (err error) {
	if r.book, err = openBook(datadir.OnDisk(r.cfg.DataDir), r.cfg.NodeID, false, nil, r.fault); errors.Is(err, datadir.ErrDamaged) {
		r.plan.Rebuilt = append(r.plan.Rebuilt, bookName)
		r.book, err = newBook(datadir.OnDisk(r.cfg.DataDir), r.cfg.NodeID, nil, r.fault), nil
	}
	if err != nil {
		return err
	}
	if r.stable, err = hraft.OpenStable(r.cfg.DataDir, false, r.fault); errors.Is(err, datadir.ErrDamaged) {
		r.plan.Rebuilt, err = append(r.plan.Rebuilt, hraft.StableName), nil
	}
	return err
}

func (r *recovering) fault(_ int, err error) { r.logger.Error("recover", "error", err) }

func (r *recovering) close() {
	if r.stable != nil {
		r.stable.Close()
	}
}

// readIdentity is openIdentity without a start: the incarnation stays.
func readIdentity(dir datadir.Dir, nodeID, name string) (*identityFile, error) {
	f := &identityFile{file: dir.Sealed("identity", identityMagic, identityVersion)}
	err := f.file.Load(&f.identity)
	if err != nil {
		return nil, err
	}
	if f.NodeID != nodeID || f.ClusterName != name {
		return nil, datadir.Foreign("%s belongs to node %q of cluster %q", dir.Path, f.NodeID, f.ClusterName)
	}
	return f, nil
}

// otherWays are what is left when a node cannot be recovered from.
const otherWays = "put a backup of the disk back or recover another node; without either begin anew with an empty data directory"

func (r *recovering) look() error {
	if m := r.snaps.Pending(); m != nil && !m.Own {
		return fmt.Errorf("this node was still receiving what it lacks when it stopped (an installation at %d): it does not hold every needed payload; recover another node", m.LabelIndex)
	}
	last, err := r.log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	first, err := r.log.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the start of the log: %w", err)
	}
	state, stateTerm := r.sm.Applied()
	terms := map[uint64]uint64{state: stateTerm}
	for _, m := range r.snaps.All() {
		state, terms[m.StateIndex] = max(state, m.StateIndex), m.StateTerm
	}
	r.plan = &Recovery{
		At: time.Now().UTC(), Node: r.cfg.NodeID, Cluster: r.cfg.Name, OldClusterID: r.id.ClusterID.String(),
		FirstIndex: first, LastIndex: last, State: state, Floor: r.sm.Floor(), Rebuilt: r.plan.Rebuilt,
		StateTerms: terms,
	}
	r.damage(state)
	if base, _ := r.log.Base(); r.plan.cut == 0 {
		return datadir.LogDamaged("neither a log nor a state is left on this disk: there is nothing to recover; %s", otherWays)
	} else if state < base {
		return datadir.LogDamaged("the log begins behind %d, and the state on this disk ends at %d: what was done in between is lost; %s", base, state, otherWays)
	}
	if r.plan.Term, err = r.newestTerm(); err != nil {
		return err
	}
	end, endTerm, err := r.lastEntry()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	r.noted = r.book.lostBy(end, endTerm)
	if r.plan.Doubt, err = r.doubted(); err != nil {
		return err
	}
	conf, err := r.newestConfiguration(min(r.plan.cut, last))
	if err != nil {
		return err
	}
	for _, s := range conf.Servers {
		if s.Suffrage == raft.Voter {
			r.plan.Voters = append(r.plan.Voters, string(s.ID))
		}
	}
	if r.plan.cut > state {
		r.plan.Unproven = r.plan.cut - state
	}
	for _, p := range r.book.all() {
		if !p.Member {
			continue
		}
		other := RecoveredPeer{ID: p.ID, LastIndex: p.LastIndex}
		if p.LastIndex > r.plan.cut {
			other.Missing = p.LastIndex - r.plan.cut
		}
		r.plan.Others = append(r.plan.Others, other)
	}
	return nil
}

// newestTerm is the highest term that anything on this disk knows. The stable store may be damaged, or made anew by a recovery that was cut short.
func (r *recovering) newestTerm() (term uint64, err error) {
	if r.stable != nil {
		if term, err = r.stable.GetUint64([]byte("CurrentTerm")); err != nil {
			return 0, fmt.Errorf("read the term: %w", err)
		}
	}
	for _, t := range r.plan.StateTerms {
		term = max(term, t)
	}
	term = max(term, r.book.lostBy(0, 0).Term) // an entry in an earlier term than this node noted of its own log would raise the doubt again
	for _, i := range []uint64{r.plan.cut, r.plan.LastIndex} {
		if t, err := r.log.RawTermOf(i); err == nil { // an entry that is lost and kept is the state's, whose term is known
			term = max(term, t)
		}
	}
	return term, nil
}

// doubted is what this node noted of its own log, or what the log's mark shows. The log may stand further than the mark, which follows it, and
// is moved up to it by the next start: a look says what the doing will.
func (r *recovering) doubted() (*RecoveredDoubt, error) {
	noted, err := openDoubt(datadir.OnDisk(r.cfg.DataDir))
	if err != nil {
		return nil, err
	}
	d := &RecoveredDoubt{Why: "the end of its log is lost"}
	if r.cfg.Mark > 0 {
		d.Reached = max(r.cfg.Mark, r.plan.LastIndex)
	}
	d.Reached = max(d.Reached, r.noted.Index)
	if noted.on.Load() {
		d.Why, d.Reached = noted.mu.note.Why, max(noted.mu.note.Until, d.Reached)
		if s := noted.mu.note.Since; s > 0 {
			d.Since = time.Unix(s, 0).UTC()
		}
	}
	if d.Reached > r.plan.cut {
		d.Missing = d.Reached - r.plan.cut
	}
	if !noted.on.Load() && d.Missing == 0 {
		if r.cfg.Mark > 0 || r.plan.LastIndex >= r.plan.State {
			return nil, nil
		}
		d.Why = fmt.Sprintf("its log ends at %d, before its state", r.plan.LastIndex)
	}
	return d, nil
}

// damage decides what becomes of entries that cannot be read: up to the state they are lost, above it the log is cut. A log that ends before the
// state has lost what lies between.
func (r *recovering) damage(state uint64) {
	reached := r.plan.LastIndex
	r.plan.cut = max(reached, state)
	for _, l := range r.cfg.Lost {
		switch {
		case l.First == 0:
		case l.First > state:
			if r.plan.CutAt == 0 || l.First < r.plan.CutAt {
				r.plan.CutAt, r.plan.cut = l.First, l.First-1
			}
		default:
			hole := LostEntries{l.First, min(l.Last, state)}
			if l.Last == 0 || l.Last > state {
				hole.Last = state
				r.plan.CutAt, r.plan.cut = state+1, state
			}
			reached = max(reached, hole.Last)
			r.plan.Holes = append(r.plan.Holes, hole)
		}
	}
	if reached < state {
		r.plan.Holes = append(r.plan.Holes, LostEntries{reached + 1, state})
	}
	if u := r.cfg.Unknown; u != nil && (r.plan.CutAt == 0 || u.Index < r.plan.CutAt) {
		r.plan.Unknown, r.plan.CutAt, r.plan.cut = u, u.Index, u.Index-1
	}
}

// newestConfiguration is that of the book, or one that stands behind it in the log.
func (r *recovering) newestConfiguration(last uint64) (raft.Configuration, error) {
	conf, index := r.book.configuration()
	if m := r.snaps.Newest(); m != nil && m.ConfigurationIndex > index {
		conf, index = raft.DecodeConfiguration(m.Configuration), m.ConfigurationIndex
	}
	first, err := r.log.FirstIndex()
	if err != nil {
		return conf, err
	}
	for i := max(first, index+1); i <= last; i++ {
		var e raft.Log
		if err := r.log.GetLog(i, &e); err != nil {
			continue // what cannot be read is damage, and decided on
		}
		if e.Type == raft.LogConfiguration {
			conf = raft.DecodeConfiguration(e.Data)
		}
	}
	return conf, nil
}

// writeAnew has a log without holes written beside one with some. When that fails, for want of space, say, nothing has been changed. The state is
// brought up to the newest snapshot before, as by a start: it says from where on the log is needed.
func (r *recovering) writeAnew() (err error) {
	if len(r.plan.Holes) == 0 {
		return nil
	}
	if newest := r.snaps.Newest(); newest != nil {
		if err := r.restoreFrom(newest); err != nil {
			return err
		}
	}
	r.kept, err = r.cfg.Anew(*r.plan, r.plan.cut)
	return err
}

// do changes the directory. The identity comes first: once this node leads alone, nodes of the old cluster must not be taken for its own.
//
//	new cluster id → damaged files made anew → nothing to catch up with → log settled → doubt forgotten → term raised → entry that makes this node the only voter → book
func (r *recovering) do() error {
	id := uid.New()
	r.id.Supersedes = slices.Compact(append(r.id.Supersedes, r.id.ClusterID))
	r.id.ClusterID, r.id.Bootstrap = id, nil
	r.plan.NewClusterID = id.String()
	if err := r.id.save(); err != nil {
		return err
	}
	if err := r.rebuild(); err != nil {
		return err
	}
	if err := r.snaps.ForgetMarker(); err != nil { // nobody is left who could send the rest of the log
		return err
	}
	if err := r.settleDamage(); err != nil {
		return err
	}
	if err := r.forgetDoubt(); err != nil {
		return err
	}
	term := r.plan.Term + 1
	if err := r.stable.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return err
	}
	conf := r.onlyVoter()
	entry := &raft.Log{Index: r.plan.cut + 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
	if err := r.kept.StoreLogs([]*raft.Log{entry}); err != nil {
		return fmt.Errorf("write the entry that makes this node the only voter: %w", err)
	}
	r.plan.ConfigIndex = entry.Index
	r.book.mu.index = 0 // what is kept may end before the members changed last
	return r.book.configure(conf, entry.Index)
}

// onlyVoter is the configuration with this node alone.
func (r *recovering) onlyVoter() raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(r.cfg.NodeID), Address: raft.ServerAddress(r.cfg.NodeID)}}}
}

// rebuild puts damaged files aside. The vote is made anew here, what is known of the others when it is written next.
func (r *recovering) rebuild() (err error) {
	for _, name := range r.plan.Rebuilt {
		if err := datadir.OnDisk(r.cfg.DataDir).Rename(name, fmt.Sprintf("%s.damaged-%d", name, r.plan.At.UnixNano())); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("put a damaged file aside: %w", err)
		}
	}
	if r.stable == nil {
		r.stable, err = hraft.OpenStable(r.cfg.DataDir, true, r.fault)
	}
	return err
}

// forgetDoubt: whether entries are missing is what the operator decided on. What the log's mark says of it would raise the doubt again at the next start,
// which a cluster of one refuses.
func (r *recovering) forgetDoubt() error {
	if err := r.kept.GiveUp(); err != nil {
		return fmt.Errorf("give up what was cut off the log: %w", err)
	}
	return datadir.OnDisk(r.cfg.DataDir).Remove(doubtName)
}

func (r *recovering) settleDamage() error {
	if len(r.plan.Holes) > 0 {
		return r.coverHoles()
	}
	if r.plan.CutAt == 0 {
		return nil
	}
	if err := r.kept.CutAt(r.plan.CutAt, 0); err != nil {
		return fmt.Errorf("cut the log at %d: %w", r.plan.CutAt, err)
	}
	return nil
}

// coverHoles makes sure that a snapshot reaches the state, since Raft reads every entry behind the newest one at its start, and that none ends
// before a hole: whoever began from it would lack what the lost entries did, and never know.
func (r *recovering) coverHoles() error {
	newest := r.snaps.Newest()
	if applied, _ := r.sm.Applied(); newest == nil || newest.StateIndex < applied {
		if err := r.snapshotOf(r.onlyVoter(), applied); err != nil {
			return err
		}
	}
	last := uint64(0)
	for _, h := range r.plan.Holes {
		last = max(last, h.Last)
	}
	return r.snaps.Retire(last)
}
