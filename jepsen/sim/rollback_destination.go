package main

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"penstock/jepsen/check"
	"penstock/jepsen/destination"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// rollbackDestination receives the events of a rollback's channel, and keeps its memory when the disks go back. It records the
// id by which each kind of destination deduplicates, and the checker works out what has taken effect.
type rollbackDestination struct {
	run *run

	mu         sync.Mutex
	arrivals   []check.Arrival
	epochs     map[string]uint64 // the highest that has opened a sink, by the key of its instance
	lostEpochs map[string]uint64 // the same, at the rollback
	rolledBack bool
}

func (d *rollbackDestination) record(a check.Arrival) {
	d.mu.Lock()
	defer d.mu.Unlock()
	a.AfterRollback = d.rolledBack
	d.arrivals = append(d.arrivals, a)
}

func (d *rollbackDestination) noteRollback() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rolledBack = true
	d.lostEpochs = maps.Clone(d.epochs)
}

func (d *rollbackDestination) all() []check.Arrival {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.arrivals)
}

// receive is a webhook that goes by the batch id.
func (d *rollbackDestination) receive(attempt destination.Attempt, events []destination.Event) {
	arrival := check.Arrival{Emitter: attempt.Emitter, ID: attempt.Batch}
	for _, e := range events {
		arrival.Events = append(arrival.Events, e.ID)
	}
	d.record(arrival)
}

// open fences the earlier owners of a sink, as the PostgreSQL sink does.
func (d *rollbackDestination) open(in *plugin.Instance) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.epochs[in.Key()] = max(d.epochs[in.Key()], in.Epoch)
}

// checkEpoch fails if an owner with a higher epoch has opened the sink.
func (d *rollbackDestination) checkEpoch(in *plugin.Instance) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	// Waiting would hide this, because a failing emitter moves from node to node until its epoch has caught up.
	if lost := d.lostEpochs[in.Key()]; in.Epoch < lost {
		d.run.violation(in.Name, "it has epoch %d after the rollback, so epoch %d of the lost future fences it", in.Epoch, lost)
	}

	if highest := d.epochs[in.Key()]; in.Epoch < highest {
		return fmt.Errorf("fenced: this owner has epoch %d, and the destination has %d", in.Epoch, highest)
	}
	return nil
}

// deliver is a sink that marks each event by its sequence number.
func (d *rollbackDestination) deliver(in *plugin.Instance, b *plugin.SinkBatch) *pluginv1.DeliverResponse {
	if err := d.checkEpoch(in); err != nil {
		failed := plugin.Failed(plugin.ClassTransient, err)
		return &pluginv1.DeliverResponse{Results: slices.Repeat([]*plugin.Result{failed}, len(b.Deliveries))}
	}

	response := &pluginv1.DeliverResponse{}
	for _, v := range b.Deliveries {
		mark := fmt.Sprint(in.Key(), "/", v.Seq)
		d.record(check.Arrival{Emitter: in.Name, ID: mark, Events: []string{v.Event.Id}, Seq: v.Seq, SettledBelow: b.SettledBelow})
		response.Results = append(response.Results, plugin.Delivered())
	}
	return response
}
