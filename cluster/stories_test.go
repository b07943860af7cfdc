package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// storyPatience limits each step. It only matters when a story fails.
const storyPatience = time.Minute

// TestStories runs the files in testdata/stories. The README there lists the steps.
func TestStories(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/stories/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)

	for _, file := range files {
		bubble.Run(t, filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			s := &story{t: t, hung: map[*testNode]func(){}}
			for i, line := range strings.Split(string(text), "\n") {
				if words := strings.Fields(line); len(words) > 0 && words[0][0] != '#' {
					t.Logf("%s:%d: %s", file, i+1, line)
					s.step(words[0], words[1:])
				}
			}

			for _, n := range s.nodes {
				require.Empty(t, n.fatals, "%s exited", n.id)
			}
		})
	}
}

// story drives real nodes through the exported API of Cluster.
type story struct {
	t     *testing.T
	nodes []*testNode
	hung  map[*testNode]func() // resumes the node's disk
	acked []string
	tls   *replacingCluster // set by bootstrap-tls
}

func (s *story) step(verb string, args []string) {
	switch verb {
	case "bootstrap":
		s.nodes, _ = startStableCluster(s.t, s.number(args[0]))
	case "bootstrap-tls":
		s.tls = startReplacingCluster(s.t, s.number(args[0]))
		s.nodes = s.tls.nodes
	case "write":
		for range s.number(args[0]) {
			s.write(fmt.Sprint("event ", len(s.acked)))
		}
	case "deliver-below":
		s.write("floor:" + args[0])
	case "add", "promote", "remove", "transfer":
		s.await(func() error { return s.change(verb, args[0]) })
	case "cannot":
		err := s.change(args[0], args[1])
		s.t.Log(err)
		require.Error(s.t, err)
	case "no-leader":
		requireNever(s.t, 5*time.Second, func() bool { return leaderOf(s.nodes...) != nil }, "a leader was elected")
	default:
		for id := range strings.SplitSeq(args[0], ",") {
			s.nodeStep(verb, s.node(id), args[1:])
		}
	}
}

func (s *story) nodeStep(verb string, n *testNode, args []string) {
	switch verb {
	case "start":
		n.start()
	case "stop":
		n.stop()
	case "wipe":
		n.wipe()
	case "admit":
		s.tls.admitNewID(n)
	case "heal":
		s.tls.requireReplacementFinishes(n)
	case "lose-last":
		last, _ := n.log.LastIndex()
		require.NoError(s.t, n.log.CutAt(last+1-uint64(s.number(args[0])), 0))
		n.sm = &toySM{}
	case "hang-disk":
		s.hung[n] = n.hangDisk()
		s.t.Cleanup(s.hung[n])
	case "resume-disk":
		s.hung[n]()
		delete(s.hung, n)
	case "snapshot":
		s.await(func() error { return s.check(n, []string{"missing=0"}) })
		require.NoError(s.t, n.c.TakeSnapshot())
	case "exits":
		n.requireExit(storyPatience, s.number(args[0]))
		n.stop()
	case "expect":
		s.await(func() error { return s.check(n, args) })
	default:
		s.t.Fatalf("unknown step %q", verb)
	}
}

// check compares a node's state with key=value pairs.
func (s *story) check(n *testNode, pairs []string) error {
	status, applied := n.c.Status(), n.sm.commands()
	members := map[string][]string{}
	for _, m := range n.c.Members() {
		members[m.Suffrage] = append(members[m.Suffrage], m.ID)
		slices.Sort(members[m.Suffrage])
	}

	missing := slices.DeleteFunc(slices.Clone(s.acked), func(c string) bool { return slices.Contains(applied, c) })
	state := map[string]any{
		"voters": strings.Join(members["voter"], ","), "nonvoters": strings.Join(members["nonvoter"], ","),
		"outside": status.Outside, "in-doubt": status.InDoubt, "complete": status.PayloadComplete,
		"installs": status.Installs, "first-index": status.FirstIndex, "missing": len(missing), "replacing": status.Replacing,
	}

	for _, pair := range pairs {
		key, want, _ := strings.Cut(pair, "=")
		require.Contains(s.t, state, key)
		if fmt.Sprint(state[key]) != want {
			return fmt.Errorf("%s: want %s, have %v", n.id, pair, state)
		}
	}
	return nil
}

func (s *story) change(verb, id string) error {
	leader, ctx := s.leader(), within(s.t, storyPatience)
	switch verb {
	case "add":
		return leader.AddNonvoter(ctx, id)
	case "promote":
		return leader.Promote(ctx, id)
	case "remove":
		_, err := leader.Remove(ctx, id, withoutForce)
		return err
	}
	require.Equal(s.t, "transfer", verb)
	if err := leader.TransferTo(ctx, id); err != nil {
		return err
	}
	if s.leader() != s.node(id).c {
		return errors.New("another node won the election")
	}
	return nil
}

func (s *story) write(command string) {
	s.await(func() error {
		_, err := s.leader().Propose(within(s.t, 5*time.Second), []byte(command))
		return err
	})
	s.acked = append(s.acked, command)
}

// leader waits for a leader with a working disk.
func (s *story) leader() *Cluster {
	var leader *testNode
	wait.Until(s.t, storyPatience, func() bool {
		leader = leaderOf(s.nodes...)
		return leader != nil && s.hung[leader] == nil
	}, "no leader")
	return leader.c
}

// node returns the node with that id. A new id gets an empty disk and the seeds of the cluster.
func (s *story) node(id string) *testNode {
	if i := slices.IndexFunc(s.nodes, func(n *testNode) bool { return n.id == id }); i >= 0 {
		return s.nodes[i]
	}
	n := newTestNode(s.t, id)
	n.cfg.Seeds, n.cfg.Timers = s.nodes[0].cfg.Seeds, s.nodes[0].cfg.Timers
	s.nodes = append(s.nodes, n)
	return n
}

func (s *story) await(try func() error) {
	var err error
	wait.Until(s.t, storyPatience, func() bool {
		err = try()
		return err == nil
	},
		"%s", lazily(func() string { return err.Error() }))
}

func (s *story) number(word string) int {
	n, err := strconv.Atoi(word)
	require.NoError(s.t, err)
	return n
}
