package node

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"penstock/internal/loop"
	"penstock/node/api"
	"penstock/wal/bucket"
)

// progressInterval is the time between two log lines of a slow start.
const progressInterval = 10 * time.Second

// startup serves the HTTP port while the node opens its parts, and logs the progress. /healthz succeeds, so that a
// supervisor does not kill a slow start, while /readyz and the API respond with 503. A standby for the log in a bucket stays
// in this stage until it takes over.
type startup struct {
	node   *Node
	api    *api.Standby
	cancel context.CancelFunc
	wg     sync.WaitGroup
	part   atomic.Pointer[string] // the part being opened; nil on a standby
	epoch  uint64                 // the active node's epoch when it was last logged
}

// serve opens the port. If it succeeds, the caller must call stop.
func (s *startup) serve() error {
	n := s.node
	s.api = api.NewStandby(n.cfg.Node.ID, n.access, n.cfg.Auth.OpenMetrics, n.registry)
	if err := n.openPort(n.withConsole(s.api, noSecrets)); err != nil {
		return err
	}
	n.log.Info("node starting", "version", n.opts.Version)

	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel

	s.wg.Go(func() {
		select {
		case <-n.port.stopped:
			n.log.Error("the HTTP port has failed during the start", "error", n.port.err)
		case <-ctx.Done():
		}
	})

	// A standby can wait indefinitely, so its credentials must stay current although the node's own loops are not running.
	s.wg.Go(func() { n.access.Run(ctx) })
	s.wg.Go(func() { s.refresh(ctx) })

	s.wg.Go(func() { s.logProgress(ctx) })
	return nil
}

func (s *startup) refresh(ctx context.Context) {
	for loop.Sleep(ctx, tokenPollInterval) {
		s.node.refreshCredentials()
	}
}

// enter records that the node begins to open a part.
func (s *startup) enter(part string) {
	s.part.Store(&part)
	s.api.SetOpening(part)
	s.node.port.starting.Store(true)
}

func (s *startup) logProgress(ctx context.Context) {
	began := time.Now()
	for loop.Sleep(ctx, progressInterval) {
		if part := s.part.Load(); part != nil {
			s.node.log.Info("node still starting", "opening", *part, "for", time.Since(began).Round(time.Second).String())
		}
	}
}

// standBy implements bucket.Config.Waiting. It is called after each poll of the bucket, and announces the active node
// whenever the epoch has changed.
func (s *startup) standBy(h bucket.Head) {
	if h.Epoch == s.epoch {
		return
	}

	s.part.Store(nil)
	s.node.port.starting.Store(false) // a webhook must go on to the active node at once
	self := bucket.ActiveNode{Node: s.node.cfg.Node.ID, Address: s.node.cfg.HTTPAdvertise()}
	s.api.SetActiveNode(h.ActiveNode.Node, h.ActiveNode.Address, h.ActiveNode == self)
	s.node.log.Info("this node is a standby", "active_node", h.ActiveNode.Node, "active_http", h.ActiveNode.Address, "epoch", h.Epoch)

	if s.epoch == 0 {
		s.node.opts.Standby()
	}
	s.epoch = h.Epoch
}

// waitFor reports an obstacle that only the operator can remove.
func (s *startup) waitFor(obstacle string) {
	s.part.Store(nil)
	s.node.port.starting.Store(false) // there is no point in holding a webhook
	s.api.SetObstacle(obstacle)
	s.node.log.Info("waiting", "for", obstacle)
}

// stop ends the background work. The port stays open.
func (s *startup) stop() {
	s.cancel()
	s.wg.Wait()
}
