package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"penstock/internal/pluginhost"
	"penstock/jepsen/destination"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// standIn takes the place of one plugin process, behind the node's real supervisor. It implements pluginhost.Conn.
type standIn struct {
	node *process
	life context.Context
	exit context.CancelCauseFunc

	// Open sets these, before any call that reads them.
	instance *plugin.Instance
	reader   *reader
}

func (p *process) startPlugin(life context.Context, exit context.CancelCauseFunc) pluginhost.Conn {
	return &standIn{node: p, life: life, exit: exit}
}

func (s *standIn) GetState() connectivity.State { return connectivity.Ready }

// Invoke handles a gRPC call to the simulated plugin. It fails once the plugin or its node has ended.
func (s *standIn) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	if s.node.life.Err() != nil || strings.HasSuffix(method, "/Shutdown") {
		s.exit(errors.New("it has exited"))
	}
	if s.life.Err() != nil {
		return context.Cause(s.life)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	defer context.AfterFunc(s.node.life, cancel)()

	result, err := s.call(ctx, method, request)
	if err == nil && result != nil {
		proto.Merge(response.(proto.Message), result)
	}
	return err
}

func (s *standIn) call(ctx context.Context, method string, request any) (_ proto.Message, err error) {
	r := s.node.host.run
	switch method {
	case health.Health_Check_FullMethodName:
		return &health.HealthCheckResponse{Status: health.HealthCheckResponse_SERVING}, nil
	case pluginv1.Connector_Describe_FullMethodName:
		return describe(request.(*plugin.Instance))
	case pluginv1.Sink_Open_FullMethodName:
		s.instance = request.(*plugin.Instance)
		if strings.HasPrefix(s.instance.Name, rollbackPrefix) {
			r.destinations.rollback.Load().open(s.instance)
		}
	case pluginv1.Sink_Deliver_FullMethodName:
		if strings.HasPrefix(s.instance.Name, rollbackPrefix) {
			return r.destinations.rollback.Load().deliver(s.instance, request.(*plugin.SinkBatch)), nil
		}
		return r.destinations.deliver(ctx, s.node.host, s.instance, request.(*plugin.SinkBatch))
	case pluginv1.Source_Open_FullMethodName:
		open := request.(*plugin.OpenSourceRequest)
		s.reader, err = r.upstreams[open.Instance.Channel].open(open)
	case pluginv1.Source_Read_FullMethodName:
		return s.reader.read(ctx, request.(*plugin.ReadRequest))
	case pluginv1.Source_Ack_FullMethodName:
		s.reader.ack(request.(*plugin.AckRequest))
	}
	return nil, err
}

func describe(in *plugin.Instance) (*plugin.Description, error) {
	if in.Role == plugin.RoleSource {
		return &plugin.Description{}, nil
	}

	var config struct{ Joins bool }
	err := json.Unmarshal(in.Config, &config)
	return &plugin.Description{Exactness: pluginv1.Exactness_EXACTNESS_TRANSACTION, JoinsBatches: config.Joins}, err
}

var classes = map[int]plugin.Class{http.StatusBadRequest: plugin.ClassPermanent, http.StatusUnprocessableEntity: plugin.ClassPoison}

// deliver responds event by event, as the protocol demands of a sink.
func (d *destinations) deliver(ctx context.Context, from *host, in *plugin.Instance, b *plugin.SinkBatch) (*pluginv1.DeliverResponse, error) {
	emitter := in.Name
	a := destination.Attempt{
		Emitter:   emitter,
		From:      from.name,
		Batch:     b.CompactionId,
		WebhookID: b.CompactionId,
		Job:       b.Job,
		Failed:    map[string]int{},
	}

	whole := accepted
	blocked := false
	response := &pluginv1.DeliverResponse{}

	d.mu.Lock()
	d.checkMarks(in, b)
	for _, v := range b.Deliveries {
		r := d.admit(&a, destination.Event{ID: v.Event.Id, Source: v.Event.Source, Data: v.Event.Data})
		if blocked {
			r = reaction{status: http.StatusInternalServerError}
		}
		whole.takes = max(whole.takes, r.takes)
		if r.status == 0 {
			whole.status = 0
		}

		result := plugin.Delivered()
		if !r.kept {
			class := classes[r.status]
			a.Failed[a.Events[len(a.Events)-1]] = max(r.status, http.StatusContinue)
			result = plugin.Failed(class, fmt.Errorf("status %d", r.status))
			blocked = b.Ordered && (class == plugin.ClassTransient || b.Parks)
		}
		response.Results = append(response.Results, result)
	}
	respond := d.record(a, whole)
	d.mu.Unlock()

	if !respond(ctx) || whole.status == 0 {
		return nil, errors.New("the connection to the destination broke")
	}
	return response, nil
}

// mark is a node's promise to a sink: no owner from this epoch on sends a lower sequence number, except in a job.
type mark struct{ epoch, settledBelow uint64 }

// checkMarks holds the node to that promise, because a sink deletes its marks by it. The caller holds mu.
func (d *destinations) checkMarks(in *plugin.Instance, b *plugin.SinkBatch) {
	name := fmt.Sprint(in.Name, in.Generation)
	m := d.marks[name]
	if first := b.Deliveries[0].Seq; b.Job == "" && in.Epoch >= m.epoch && first < m.settledBelow {
		d.run.violation(in.Name, "it got event %d in epoch %d, after epoch %d had settled all below %d", first, in.Epoch, m.epoch, m.settledBelow)
	}
	if b.SettledBelow > m.settledBelow {
		d.marks[name] = mark{in.Epoch, b.SettledBelow}
	}
}

// forgetMarks is for a restore or a rollback, which cannot keep the promises of the old cluster.
func (d *destinations) forgetMarks() { d.locked(func() { clear(d.marks) }) }
