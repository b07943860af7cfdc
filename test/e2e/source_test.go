package e2e

import (
	"fmt"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// counting is a cluster whose channel "numbers" has the source counter.
type counting struct {
	*group
	upstream string
}

func startCounting(t *testing.T, opts options) counting {
	opts.Env = append(opts.Env, counterEnv(t)...)
	return declareCounting(t, startGroup(t, opts))
}

func declareCounting(t *testing.T, g *group) counting {
	upstream := t.TempDir()
	c := counting{g, upstream}
	spec := channelSpec("numbers", `"key_from":["/k"],`+counterSource(upstream), fileEmitter("out", "out", ""))
	wait.For(t, "the channel", func() error {
		_, err := c.client().PutChannel(t.Context(), "numbers", spec, client.PutOptions{})
		return err
	})
	return c
}

func (c counting) await(what string, done func(apitype.Source) bool) (s apitype.Source) {
	api := c.client()
	wait.For(c.t, what, func() error {
		all, err := api.Sources(c.t.Context(), "numbers")
		if err != nil || !done(all[0]) {
			return fmt.Errorf("sources %+v, error %v", all, err)
		}
		s = all[0]
		return nil
	})
	return s
}

func (c counting) flowing() apitype.Source {
	before := c.await("a running source", func(s apitype.Source) bool { return s.State == "running" })
	return c.await("more events", func(s apitype.Source) bool { return s.Accepted > before.Accepted+20 })
}

// verify pauses the source, and requires each number once and in order.
func (c counting) verify() []stored {
	c.run(0, "", "source", "pause", "numbers/in")
	s := c.await("the pause", func(s apitype.Source) bool { return s.State == "paused" })
	require.Zero(c.t, s.Duplicates, "the checkpoint alone must prevent duplicates")
	require.Equal(c.t, s.Accepted/10, s.Poisoned)
	all := tailAll(c.t, c.leader(), "numbers")
	require.GreaterOrEqual(c.t, len(all), int(s.Accepted))
	for i, e := range all {
		require.Equal(c.t, strconv.Itoa(101+i), e.id)
	}
	c.t.Logf("%d records, each once; epoch %d", len(all), s.Epoch)
	return all
}

func TestSourceStartsAtGivenOffsetsKeepsPoisonAndCleansUp(t *testing.T) {
	t.Parallel()
	c := startCounting(t, options{Size: 1, Single: true})
	c.flowing()
	c.await("the gauge", func(s apitype.Source) bool { return len(s.Gauges) > 0 })
	shown, _ := c.run(0, "", "channel", "show", "numbers")
	require.Regexp(t, `in +running +n1 .*\nin: lag_records 7`, shown)
	all := c.verify()
	require.Contains(t, all[0].raw, `"partitionkey":"a"`)
	require.Contains(t, all[9].raw, `"data_base64":"e/8="`)

	c.run(0, "", "source", "resume", "numbers/in")
	c.run(0, "", "channel", "delete", "numbers", "--discard", "--yes")
	wait.For(t, "the end of the cleanup", func() error {
		if all, err := c.client().Sources(t.Context(), "numbers"); err == nil {
			return fmt.Errorf("sources %+v", all)
		}
		return nil
	})
	require.NoDirExists(t, c.upstream)
}

func TestSourceLosesAndDuplicatesNothingWhenPluginOwnerAndLeaderAreKilled(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	c := startCounting(t, options{})
	c.flowing()
	pid := numberIn(c.upstream, "pid")
	require.Positive(t, pid)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	without := func(p *process, stop func(*process)) {
		stop(p)
		c.await("another owner", func(s apitype.Source) bool { return s.Owner != p.ID })
		c.flowing()
		p.Start()
		p.WaitReady()
	}
	without(c.byID(c.flowing().Owner), (*process).Kill)
	without(c.leader(), (*process).Kill)
	without(c.byID(c.flowing().Owner), func(p *process) {
		require.Zero(t, p.Terminate())
		require.Contains(t, testcluster.Tail(p.Log, 16<<10), "handed over")
	})

	frozen := c.byID(c.flowing().Owner) // it wakes up with a batch of its old epoch
	frozen.Signal(syscall.SIGSTOP)
	pid = numberIn(c.upstream, "pid")
	require.Eventually(t, func() bool { return numberIn(c.upstream, "pid") != pid }, time.Minute, 50*time.Millisecond)
	frozen.Signal(syscall.SIGCONT)
	c.flowing()
	c.verify()
}

func TestSourceRunsAndReportsThroughEveryNodeWithTokens(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, k := startGuarded(t, options{Env: counterEnv(t)}, oneOfEach)
	c := declareCounting(t, g)
	c.flowing()

	for _, p := range g.nodes {
		wait.For(t, "the owner's report through "+p.ID, func() error {
			all, err := p.ClientAs(k.tokens["viewer"]).Sources(t.Context(), "numbers")
			if err != nil || all[0].State != "running" {
				return fmt.Errorf("sources %+v, error %v", all, err)
			}
			return nil
		})
		p.expect(403, k.tokens["producer"], "GET", "/v1/channels/numbers/sources", "")
	}

	g.follower().expect(200, k.tokens["operator"], "POST", "/v1/sources/numbers/in/pause", "")
	c.await("the pause", func(s apitype.Source) bool { return s.State == "paused" })
}
