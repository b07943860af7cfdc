package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
)

// ObstacleInterval is the pause between two calls of Config.ObstacleToBootstrap.
const ObstacleInterval = 10 * time.Second

// findCluster finds the cluster of an empty node. It joins the cluster of any peer, or bootstraps a new one.
func (j *joiner) findCluster(ctx context.Context, ours *hello, responses []helloResponse) error {
	if j.cfg.Single {
		if !j.mayBootstrap(ctx) {
			return nil
		}
		return j.replica.Bootstrap([]string{ours.Self.VoterID()})
	}

	var found uid.ID
	for _, resp := range responses {
		if resp.err != nil || resp.ClusterID.IsZero() {
			continue
		}
		if !found.IsZero() && found != resp.ClusterID {
			j.life.waitingFor(fmt.Sprintf("agreement: the seeds belong to two clusters, %s and %s", found, resp.ClusterID))
			return nil
		}
		found = resp.ClusterID
	}

	if !found.IsZero() {
		j.logger.Info("joining a cluster", "cluster_id", found.String())
		return j.replica.Identity.Update(func(id *replica.Identity) { id.ClusterID = found })
	}

	members, missing := bootstrapMembers(j.cfg.Seeds, ours, responses)
	if missing != "" {
		j.life.waitingFor(missing)
		return nil
	}

	// Every seed checks, so that each can tell the operator what to do.
	if !j.mayBootstrap(ctx) {
		return nil
	}

	// Only the seed with the lowest voter ID bootstraps. The others join it.
	if first := peer.NameOf(members[0]); first != ours.Self.ID {
		j.life.waitingFor(fmt.Sprintf("node %s to make the cluster", first))
		return nil
	}

	return j.replica.Bootstrap(members)
}

// obstacleCheck is the state of the calls of Config.ObstacleToBootstrap.
type obstacleCheck struct {
	running  chan string // receives the result of the call in progress; nil without one
	result   string
	finished time.Time // zero until the first call has returned
}

// mayBootstrap reports whether Config.ObstacleToBootstrap allows a new cluster, and otherwise says what the node waits for.
// The calls run in the background, so that a slow one can't keep the node from joining a cluster that appears meanwhile.
func (j *joiner) mayBootstrap(ctx context.Context) bool {
	if j.cfg.ObstacleToBootstrap == nil {
		return true
	}

	check := &j.obstacle
	select {
	case result := <-check.running:
		*check = obstacleCheck{result: result, finished: time.Now()}
	default:
	}

	if check.running == nil && time.Since(check.finished) >= ObstacleInterval {
		running := make(chan string, 1)
		check.running = running
		go func() { running <- j.cfg.ObstacleToBootstrap(ctx) }()
	}

	switch {
	case check.finished.IsZero():
		j.life.waitingFor("the search for a backup of this cluster")
	case check.result != "":
		j.life.waitingFor(check.result)
	default:
		return true
	}
	return false
}

// bootstrapMembers returns the sorted voter ids of the seeds if all have responded and have the same seed list. Otherwise
// it describes the obstacle.
func bootstrapMembers(seeds []string, ours *hello, responses []helloResponse) (members []string, missing string) {
	byAddr := map[string]helloResponse{}
	for _, resp := range responses {
		byAddr[resp.addr] = resp
	}

	var absent []string
	for _, seed := range slices.Compact(slices.Sorted(slices.Values(seeds))) {
		resp := byAddr[seed]
		switch {
		case resp.err != nil:
			absent = append(absent, fmt.Sprintf("seed %s: %v", seed, resp.err))
		case resp.hello == nil:
			absent = append(absent, fmt.Sprintf("seed %s: not asked", seed))
		case resp.SeedsHash != ours.SeedsHash:
			absent = append(absent, fmt.Sprintf("seed %s (%s): %s", seed, resp.Self.ID, otherSeeds(seeds, resp.Seeds)))
		case hasName(members, resp.Self.ID):
			absent = append(absent, fmt.Sprintf("seed %s: is node %s, as another seed is", seed, resp.Self.ID))
		default:
			members = append(members, resp.Self.VoterID())
		}
	}

	if len(absent) == 0 && !slices.Contains(members, ours.Self.VoterID()) {
		absent = append(absent, "a seed with state: this node is not among the seeds and cannot bootstrap a cluster")
	}
	if len(absent) > 0 {
		return nil, strings.Join(absent, "; ")
	}

	slices.Sort(members)
	return members, ""
}

// canonicalSeeds normalizes, sorts and deduplicates addresses, so that two nodes can compare their seed lists.
// Invalid addresses stay unchanged.
func canonicalSeeds(seeds []string) []string {
	out := make([]string, len(seeds))
	for i, seed := range seeds {
		out[i] = canonicalAddr(seed)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func canonicalAddr(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	} else {
		host = strings.ToLower(host)
	}

	if n, err := strconv.ParseUint(port, 10, 16); err == nil {
		port = strconv.FormatUint(n, 10)
	}
	return net.JoinHostPort(host, port)
}

// otherSeeds describes how a peer's seeds differ from ours. A peer that has a cluster does not send its list.
func otherSeeds(ours, theirs []string) string {
	if len(theirs) == 0 {
		return "was given other seeds"
	}

	var parts []string
	for _, d := range []struct {
		what      string
		has, less []string
	}{{"it alone has", theirs, ours}, {"it lacks", ours, theirs}} {
		only := slices.DeleteFunc(slices.Clone(d.has), func(s string) bool { return slices.Contains(d.less, s) })
		if len(only) > 0 {
			parts = append(parts, d.what+" "+strings.Join(only, ", "))
		}
	}

	return fmt.Sprintf("was given other seeds: %.500s", strings.Join(parts, "; "))
}
