//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/nemesis"
	"penstock/jepsen/workload"
)

func (r *run) nemesisEnv() *nemesis.Env {
	return &nemesis.Env{
		Cluster:     r.cluster,
		Clock:       r.clock,
		Log:         r.fault,
		Leader:      r.obs.Leader,
		Healthy:     r.healthy,
		TmpDir:      r.path("nodes"),
		Emitters:    webhooks(),
		Destination: r.setDestination,
		Failures:    r.destinationFailures,
		Applied:     r.obs.Highest,
		HoldWriters: func(held bool) { r.env.Held.Store(held) },
		Write:       r.writeOne,

		Progress:        r.progress,
		ProgressTimeout: r.scaled(progressTimeout),

		Join: func(ctx context.Context, id string) error {
			return poll(ctx, func(ctx context.Context) error { return r.askForVoter(ctx, id) })
		},
		Snapshot: func(ctx context.Context, host string) error {
			for _, c := range r.admin {
				if c.Node == host {
					if a := c.Do(ctx, http.MethodPost, "/v1/cluster/snapshot", nil, "application/json", nil); a.Outcome != client.Done {
						return fmt.Errorf("snapshot of %s: %s", host, a.Error())
					}
				}
			}
			return nil
		},
		Owner: r.owner,
		First: func(ctx context.Context, host string) (uint64, error) {
			for _, c := range r.clients {
				if c.Node == host {
					v, err := c.Cluster(ctx)
					return v.First, err
				}
			}
			return 0, fmt.Errorf("no node %s", host)
		},
		Date: func(ctx context.Context, host string) (time.Time, error) {
			for _, c := range r.clients {
				if c.Node == host {
					a := c.Do(ctx, http.MethodGet, "/healthz", nil, "", nil)
					if a.Outcome != client.Done {
						return time.Time{}, errors.New(a.Error())
					}
					return http.ParseTime(a.Header.Get("Date"))
				}
			}
			return time.Time{}, fmt.Errorf("no node %s", host)
		},
		Transfer: func(ctx context.Context, id string) error {
			return poll(ctx, func(ctx context.Context) error {
				return r.member(ctx, http.MethodPost, "/v1/cluster/transfer", fmt.Sprintf(`{"to":%q}`, id))
			})
		},
		Remove: func(ctx context.Context, id string) error {
			return poll(ctx, func(ctx context.Context) error {
				return r.member(ctx, http.MethodDelete, "/v1/cluster/members/"+id, "")
			})
		},
		Evict: func(ctx context.Context, id string) error {
			return poll(ctx, func(ctx context.Context) error {
				return r.member(ctx, http.MethodDelete, "/v1/cluster/members/"+id+"?force=1", "")
			})
		},
		Demote: func(ctx context.Context, id string) error {
			return poll(ctx, func(ctx context.Context) error {
				return r.member(ctx, http.MethodPost, "/v1/cluster/members/"+id+"/demote", `{"force":true}`)
			})
		},
		HistoryShared: func(ctx context.Context) error { return poll(ctx, r.historyShared) },
	}
}

// historyShared fails if any node knows of a member that has history which all others lack.
func (r *run) historyShared(ctx context.Context) error {
	for _, c := range r.admin {
		status, err := c.Cluster(ctx)
		if err != nil {
			return fmt.Errorf("read the status of %s: %w", c.Node, err)
		}

		for _, m := range status.Members {
			if m.SoleHistoryUntil != "" {
				return fmt.Errorf("%s reports that only %s has some of the history", c.Node, m.ID)
			}
		}
	}
	return nil
}

func (r *run) writeOne(ctx context.Context, host string) error {
	for _, c := range r.clients {
		if c.Node == host {
			return workload.Probe(ctx, r.env, c, r.channels()[0])
		}
	}
	return fmt.Errorf("no node %s", host)
}

// owner returns the host that owns an emitter, or "" if there is none. It does not ask the node named by not.
func (r *run) owner(ctx context.Context, emitter, not string) (string, error) {
	err := fmt.Errorf("no emitter %s", emitter)
	for _, e := range workload.Emitters() {
		if e.Name != emitter {
			continue
		}

		for _, c := range r.clients {
			if c.Node == not {
				continue
			}
			var l client.Ledger
			if l, err = c.Ledger(ctx, e.Channel); err != nil {
				continue
			}

			for _, row := range l.Emitters {
				if row.Emitter == emitter {
					host, _, _ := strings.Cut(row.Owner, "r") // n2r1 runs on n2
					return host, nil
				}
			}
		}
	}
	return "", err
}

// member sends a membership request to each node in turn, until one accepts it.
func (r *run) member(ctx context.Context, method, path, body string) error {
	var errs []error
	for _, c := range r.admin {
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		a := c.Do(bounded, method, path, nil, "application/json", []byte(body))
		cancel()

		if a.Outcome == client.Done {
			return nil
		}

		err := errors.New(c.Node + ": " + a.Error())
		if a.Status == http.StatusConflict {
			err = fmt.Errorf("%w: %w", errRefused, err)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

var errRefused = errors.New("refused")

// askForVoter returns nil if the node is a voter. It adds a former member as a nonvoter, so that a later call can succeed.
func (r *run) askForVoter(ctx context.Context, id string) error {
	askFor := func(suffrage string) error {
		return r.member(ctx, http.MethodPost, "/v1/cluster/members", fmt.Sprintf(`{"id":%q,"suffrage":%q}`, id, suffrage))
	}

	err := askFor("voter")
	if errors.Is(err, errRefused) {
		return errors.Join(err, askFor("nonvoter"))
	}
	return err
}

func (r *run) setDestination(ctx context.Context, emitter, mode string) error {
	_, err := r.askDestination(ctx, r.bases[emitter]+"/control?"+url.Values{"emitter": {emitter}, "mode": {mode}}.Encode())
	return err
}

func (r *run) destinationFailures(ctx context.Context, emitter string) (int, error) {
	text, err := r.askDestination(ctx, r.bases[emitter]+"/failures?"+url.Values{"emitter": {emitter}}.Encode())
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(text))
}

func (r *run) askDestination(ctx context.Context, u string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u, nil)
	if err != nil {
		return "", err
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", fmt.Errorf("destination: %w", err)
	}
	defer resp.Body.Close()

	b, err := io.ReadAll(io.LimitReader(resp.Body, 1<<16))
	return string(b), err
}
