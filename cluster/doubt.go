package cluster

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
)

const (
	doubtName    = "doubt"
	doubtMagic   = "PSdo"
	doubtVersion = 1

	doubtPause   = 250 * time.Millisecond
	councilFresh = 2 * time.Second
	// maxFill bounds the entries that a leader writes so that a node in doubt reaches its own mark: what a node had that no
	// leader has is what was in flight.
	maxFill = 1024
)

// doubtNote is the durable note that this node's log may lack entries that it acknowledged.
type doubtNote struct {
	Until uint64 `json:"until"` // how far the log is known to have reached; more may be gone
	Why   string `json:"why"`
	Since int64  `json:"since"` // unix seconds
}

// doubt is whether this node is muzzled (DESIGN 4.6). A node whose log may be shorter than what it acknowledged must help nobody
// to a majority: it neither votes nor stands, in pre-votes likewise, and takes no leadership that is handed to it. It takes entries
// and acknowledges them: what it stores now it holds.
//
// The doubt ends when the log holds the last entry that a leader had at first contact, which is at or above all that was ever committed with
// this node's help, and reaches what its own mark said. It must be that entry: an old tail of this node's own may be as long.
//
// Invariant: the note is durable before anything that lost entries is cut off, and goes only with the doubt.
type doubt struct {
	file datadir.Sealed
	on   atomic.Bool

	mu struct {
		sync.Mutex
		note   doubtNote
		leader leaderEnd // at first contact; zero: none yet
		// council is what the voters last said of themselves while nobody led.
		council map[string]councilSeat
		// ahead: it was told that the state is ahead of every log.
		ahead bool
		// open: at some time all voters were there and those not in doubt were no majority. The own mark is no promise then.
		open bool
	}
}

// leaderEnd is the last entry of a leader's log. Under another leader it is measured anew: the entry may not have been committed.
type leaderEnd struct{ leads, index, term uint64 }

type councilSeat struct {
	logState
	at time.Time
}

// NoteDoubt notes durably that the node of a data directory is in doubt, before its cluster is opened: its log's mark is lost.
func NoteDoubt(dataDir, why string) error {
	d, err := openDoubt(datadir.OnDisk(dataDir))
	if err != nil {
		return err
	}
	return d.raise(0, why)
}

func openDoubt(dir datadir.Dir) (*doubt, error) {
	d := &doubt{file: dir.Sealed(doubtName, doubtMagic, doubtVersion)}
	err := d.file.Load(&d.mu.note)
	if errors.Is(err, os.ErrNotExist) {
		return d, nil
	}
	if err != nil && !errors.Is(err, datadir.ErrDamaged) {
		return nil, err
	}
	if err != nil {
		d.mu.note = doubtNote{Why: "the note about an earlier doubt is damaged"}
	}
	d.on.Store(true)
	return d, nil
}

// raise notes the doubt durably; a lower mark than is noted changes nothing.
func (d *doubt) raise(until uint64, why string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.on.Load() && d.mu.note.Until >= until {
		return nil
	}
	note := doubtNote{Until: max(until, d.mu.note.Until), Why: why, Since: time.Now().Unix()}
	if err := d.file.Save(note); err != nil {
		return err
	}
	d.mu.note = note
	d.on.Store(true)
	return nil
}

func (d *doubt) end() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.file.Remove(); err != nil {
		return err
	}
	d.on.Store(false)
	d.mu.note, d.mu.leader, d.mu.council, d.mu.open = doubtNote{}, leaderEnd{}, nil, false
	return nil
}

// muzzled tells whether this node may neither vote nor stand.
func (c *Cluster) muzzled() bool { return c.doubt.on.Load() }

// alone tells whether nobody else has a vote, as in a cluster that was just recovered from one node. Such a node would elect itself, in doubt or not,
// and make new entries where its state has applied others.
func (c *Cluster) alone() bool {
	voters := c.voters()
	return c.cfg.Single || len(voters) == 1 && voters[0] == c.cfg.NodeID
}

// beInDoubt raises the doubt; a cluster of one has nobody to settle it with and does not start.
func (c *Cluster) beInDoubt(until uint64, why string) error {
	if c.alone() {
		return datadir.OnlyCopy(why)
	}
	was := c.muzzled()
	if err := c.doubt.raise(until, why); err != nil {
		return err
	}
	if !was {
		c.logger.Error("this node is in doubt: it neither votes nor leads until it has caught up", "why", why, "until", until)
	}
	return nil
}

// settleDoubt looks each 250 ms whether the doubt is over; while nobody leads it asks the other voters how they are.
func (c *Cluster) settleDoubt(ctx context.Context) {
	tick := time.NewTicker(doubtPause)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		in := c.instance()
		if !c.muzzled() || in == nil {
			continue
		}
		var err error
		if leader := c.Leader(); leader == "" {
			c.convene(ctx)
		} else {
			err = c.askLeader(ctx, in, leader)
		}
		if err != nil && ctx.Err() == nil {
			c.logger.Debug("doubt is not settled", "error", err)
		}
	}
}

// askLeader measures this node against the leader that its Raft follows, whose term is therefore not behind what it voted in.
func (c *Cluster) askLeader(ctx context.Context, in *raftInstance, leader string) error {
	if leader == c.cfg.NodeID {
		if !c.IsLeader() {
			return nil
		}
		return c.endDoubt("this node was elected as the best of all voters")
	}
	last, err := c.log.LastIndex()
	if err != nil {
		return err
	}
	until, end := c.doubt.measure()
	s, err := c.logStateOf(ctx, leader, logStateQuestion{Reach: until})
	if err != nil {
		return err
	}
	if !s.Leading || s.Term < in.raft.CurrentTerm() {
		return errors.New("the leader leads no more")
	}
	if s.LastTerm == 0 {
		return errors.New("the leader cannot read the end of its log")
	}
	if end.leads != s.Term {
		c.doubt.measureBy(leaderEnd{leads: s.Term, index: s.Last, term: s.LastTerm})
		c.logger.Info("in doubt: catching up with the leader", "leader", leader, "last", last, "until", max(until, s.Last))
		return nil
	}
	if last < max(until, end.index) || !c.holdsEnd(end) {
		return nil
	}
	return c.endDoubt("the log has caught up")
}

// holdsEnd tells whether the log has a leader's last entry, or goes on from a state behind it.
func (c *Cluster) holdsEnd(end leaderEnd) bool {
	base, _ := c.log.Base()
	return base > end.index || c.log.Holds(end.index, end.term)
}

// measure gives what the log has to reach, and by which entry.
func (d *doubt) measure() (until uint64, end leaderEnd) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.open {
		return 0, d.mu.leader
	}
	return d.mu.note.Until, d.mu.leader
}

func (d *doubt) measureBy(end leaderEnd) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.leader = end
}

func (c *Cluster) endDoubt(why string) error {
	forced := c.doubt.wasOpen()
	if err := c.doubt.end(); err != nil {
		c.fatal(datadir.ExitDisk, err)
		return err
	}
	c.logger.Warn("this node is in doubt no more", "because", why)
	if forced && c.cfg.Audit != nil {
		c.cfg.Audit("cluster.elect-in-doubt", "the voters not in doubt were no majority, and all were there: the longest log leads; entries that only damaged copies held are lost")
	}
	c.changed.Fire()
	return nil
}

func (d *doubt) wasOpen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.open
}

// convene asks every other voter how its log ends.
func (c *Cluster) convene(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range c.voters() {
		if id == c.cfg.NodeID {
			continue
		}
		wg.Go(func() {
			s, err := c.logStateOf(ctx, id, logStateQuestion{})
			if err != nil {
				return
			}
			c.doubt.mu.Lock()
			defer c.doubt.mu.Unlock()
			if c.doubt.mu.council == nil {
				c.doubt.mu.council = map[string]councilSeat{}
			}
			c.doubt.mu.council[id] = councilSeat{s, time.Now()}
		})
	}
	wg.Wait()
}

func (c *Cluster) voters() (ids []string) {
	conf, _ := c.book.configuration()
	for _, s := range conf.Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// mayElect tells whether this node, though in doubt, may help a log that ends at (term, index) to a majority: when the voters not in
// doubt are none, all voters are there, and no log of theirs is better. Whatever of the log survives anywhere is in that one then, and to wait longer
// would bring nothing back.
func (c *Cluster) mayElect(term, index uint64) bool {
	ownIndex, ownTerm, err := c.lastEntry()
	if err != nil || better(ownTerm, ownIndex, term, index) || c.stateAhead(index) {
		return false
	}
	voters := c.voters()
	d := c.doubt
	d.mu.Lock()
	defer d.mu.Unlock()
	whole := 0
	for _, id := range voters {
		if id == c.cfg.NodeID {
			continue
		}
		s, ok := d.mu.council[id]
		if !ok || time.Since(s.at) > councilFresh || !s.Started || s.Leading || better(s.LastTerm, s.Last, term, index) {
			return false
		}
		if !s.InDoubt {
			whole++
		}
	}
	if whole >= len(voters)/2+1 {
		return false
	}
	if !d.mu.open {
		d.mu.open = true
		c.metrics.doubtElections.Inc()
		c.logger.Error("ALARM: the voters not in doubt are no majority; all are there, and the longest log may lead", "last", index, "term", term)
	}
	return true
}

// stateAhead tells whether this node has applied more than a log holds that would lead. New entries would come under indexes that its state has
// others for: it would end by the first one, at each start.
func (c *Cluster) stateAhead(index uint64) bool {
	applied, _ := c.sm.Applied()
	if applied <= index {
		return false
	}
	c.doubt.mu.Lock()
	told := c.doubt.mu.ahead
	c.doubt.mu.ahead = true
	c.doubt.mu.Unlock()
	if !told {
		c.logger.Error("this node, in doubt, lets no log lead that ends before its own state: start the voters that are missing; when no node has the entries, see Damage in docs/operations.md",
			"last", index, "applied", applied)
	}
	return true
}

// better tells whether a log that ends at (term, index) is ahead of another.
func better(term, index, thanTerm, thanIndex uint64) bool {
	return term > thanTerm || term == thanTerm && index > thanIndex
}

// mayStand tells whether this node may ask for votes.
func (c *Cluster) mayStand() bool {
	if !c.muzzled() {
		return true
	}
	index, term, err := c.lastEntry()
	return err == nil && c.mayElect(term, index)
}
