package node

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/limit/cores"
)

// A method that the adapter lacks is promoted from the cluster, so this also fails for a new method of the cluster.
func TestEveryMethodOfTheClusterThatMayWaitReleasesTheCPUSlotFirst(t *testing.T) {
	adapter := reflect.ValueOf(new(Node).cluster) // has no cluster, so a call panics as soon as it gets there
	var checked []string

	for i := range adapter.NumMethod() {
		name, method := adapter.Type().Method(i).Name, adapter.Method(i)
		if method.Type().NumIn() == 0 || method.Type().In(0) != reflect.TypeFor[context.Context]() {
			continue
		}

		slots := cores.New(1)
		ctx := cores.Begin(t.Context(), slots, "caller")
		require.NoError(t, cores.Step(ctx))

		args := []reflect.Value{reflect.ValueOf(ctx)}
		for len(args) < method.Type().NumIn() {
			args = append(args, reflect.Zero(method.Type().In(len(args))))
		}

		require.Panics(t, func() { method.Call(args) }, name)
		require.Zero(t, slots.Busy(), name)
		checked = append(checked, name)
	}

	require.Subset(t, checked, []string{"Propose", "ReadIndex", "Call"})
}

func TestAHeavyRequestHoldsNoCPUSlotWhileItWaitsForTheCluster(t *testing.T) {
	large := `"` + strings.Repeat("x", 2*cores.Free) + `"`
	for name, ask := range map[string]func(q queues){
		"HTTP": func(q queues) {
			q.nodes[0].request("POST", "/v1/channels/c/events", "application/json", strings.NewReader(large))
		},
		"SQS": func(q queues) { _, _ = q.Call(q.t.Context(), "SendMessage", params{"MessageBody": large}) },
		"a channel's spec": func(q queues) {
			q.nodes[0].request("PUT", "/v1/channels/d", "application/json", strings.NewReader(`{"semantics":"at-least-once","order":"none"}`))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 3, func(t *testing.T, q queues) {
				q.declare("", "")
				for _, other := range q.nodes[1:] {
					other.stop()
					other.done <- other.wait() // for withQueues
				}

				// Let the last node step down first, because that would end the request early.
				time.Sleep(3 * time.Second)

				responded := make(chan struct{})
				go func() {
					defer close(responded)
					ask(q)
				}()
				time.Sleep(100 * time.Millisecond)
				_, metrics := q.nodes[0].request("GET", "/metrics", "", nil)
				select {
				case <-responded:
					require.Fail(t, "the request has not waited")
				default:
				}
				<-responded
				require.Regexp(t, `(?m)^penstock_node_computing_requests 1$`, metrics, "only the request for the metrics has a slot")
			})
		})
	}
}
