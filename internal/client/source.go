package client

import (
	"context"
	"net/http"
	"time"
)

// Source is the status of a channel's source.
type Source struct {
	Name       string             `json:"name"`
	State      string             `json:"state"`
	Error      string             `json:"error,omitempty"`
	Failures   uint64             `json:"failures"`
	Gauges     map[string]float64 `json:"gauges,omitempty"`
	Removed    bool               `json:"removed,omitempty"` // only its cleanup upstream remains
	Owner      string             `json:"owner"`
	Epoch      uint64             `json:"epoch"`
	Accepted   uint64             `json:"accepted"`
	Duplicates uint64             `json:"duplicates"`
	Poisoned   uint64             `json:"poisoned"`
	LastCommit time.Time          `json:"last_commit,omitzero"`
}

// Sources returns the status of a channel's sources.
func (c *Client) Sources(ctx context.Context, channel string) ([]Source, error) {
	var out struct {
		Sources []Source `json:"sources"`
	}
	err := c.read(ctx, path("channels", channel, "sources"), nil, &out)
	return out.Sources, err
}

// PauseSource stops or resumes a source, which keeps its checkpoint.
func (c *Client) PauseSource(ctx context.Context, channel, source string, paused bool, reason string) error {
	return c.change(ctx, http.MethodPost, path("sources", channel, source, pauseVerb(paused)), nil, map[string]string{"reason": reason}, nil)
}

func pauseVerb(paused bool) string {
	if paused {
		return "pause"
	}
	return "resume"
}
