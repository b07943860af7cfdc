//go:build linux

package runner

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// external runs the user's own fault command in turns: begin, hold, end. Exit code 0 of both confirms the
// fault.
func (r *run) external(ctx context.Context) error {
	deadline := time.Now().Add(r.o.Time)
	if r.o.FaultCommand == "" {
		pause(ctx, time.Until(deadline))
		return nil
	}

	for id := 1; time.Now().Before(deadline) && ctx.Err() == nil; id++ {
		confirmed := true
		for _, phase := range []string{"begin", "end"} {
			bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // a fault must end even if the run is cancelled
			cmd := exec.CommandContext(bounded, "sh", "-c", r.o.FaultCommand+" "+phase)
			var out bytes.Buffer
			cmd.Stdout, cmd.Stderr = &out, &out
			err := cmd.Run()
			cancel()

			r.fault(history.Fault{Phase: phase, ID: id, Kind: "external", Detail: strings.TrimSpace(out.String())})
			if err != nil {
				confirmed = false
				r.fault(history.Fault{Phase: history.Error, ID: id, Kind: "external", Detail: err.Error()})
			}
			pause(ctx, min(10*time.Second, time.Until(deadline)))
		}

		if confirmed {
			r.fault(history.Fault{Phase: history.Confirmed, ID: id, Kind: "external"})
		}
	}
	return nil
}

// layOwn uses an existing cluster. It fails if one of the run's channel names is taken.
func (r *run) layOwn(ctx context.Context) error {
	for i, e := range r.o.Endpoints {
		c := client.New(fmt.Sprintf("n%d", i+1), strings.TrimSuffix(e, "/"), requestTimeout)
		r.clients = append(r.clients, c)
		r.admin = append(r.admin, c)
	}
	return r.settle(ctx)
}

// settle checks an existing cluster, and starts a destination within its reach.
func (r *run) settle(ctx context.Context) error {
	token, err := readToken(r.o.TokenFile)
	if err != nil {
		return err
	}
	for _, c := range append(slices.Clone(r.clients), r.admin...) {
		c.Token = token
	}

	if err := r.unused(ctx); err != nil {
		return err
	}

	if err := r.startDestination("d1", "", r.o.Listen); err != nil {
		return err
	}
	for _, e := range webhooks() {
		r.bases[e] = "http://" + r.o.Listen
	}
	return nil
}

// unused checks that every endpoint responds and has none of the run's channels. Such a channel belongs to the user
// or to an earlier run, and its events would distort the checks.
func (r *run) unused(ctx context.Context) error {
	for _, c := range r.clients {
		for _, channel := range r.channels() {
			a := c.Do(ctx, http.MethodGet, "/v1/channels/"+channel, nil, "", nil)
			switch {
			case a.Outcome == client.Done:
				return fmt.Errorf("own cluster: channel %s is there already; after an earlier run of the harness, delete it: penstock channel delete %s --discard --addr %s", channel, channel, c.Base)
			case a.Status != http.StatusNotFound:
				return fmt.Errorf("own cluster: %s: %s", c.Base, a.Error())
			}
		}
	}
	return nil
}

// readToken reads the file given by --token-file. Without that flag it returns "".
func readToken(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("token: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
