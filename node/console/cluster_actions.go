package console

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/loop"
)

func (v *visit) changeMember() error {
	id := v.Param("id")
	switch v.Param("do") {
	case "transfer":
		return v.transfer(id)
	case "join":
		return v.join(id)
	case "promote":
		return v.promote(id)
	case "remove":
		return v.remove(id)
	case "resume":
		return v.resumeCluster()
	}
	return errNoSuchAction
}

const (
	// memberPatience is how long an action waits to see its effect on a member, whose reports come every second.
	memberPatience = 5 * time.Second
	memberPoll     = 100 * time.Millisecond
)

// awaitMember reports whether a member is seen to meet the condition within memberPatience.
func (v *visit) awaitMember(id string, condition func(apitype.Member) bool) bool {
	ctx, cancel := context.WithTimeout(v.ctx, memberPatience)
	defer cancel()

	for {
		c, _ := v.api.Cluster(ctx) // after an error, it has no members
		if m, ok := c.Member(id); ok && condition(m) {
			return true
		}
		if !loop.Sleep(ctx, memberPoll) {
			return false
		}
	}
}

func (v *visit) transfer(id string) error {
	if err := v.api.Transfer(v.ctx, id); err != nil {
		return err
	}

	n := notice{Title: "Leadership has moved to " + id, Command: command("cluster", "transfer", id)}
	if !v.awaitMember(id, func(m apitype.Member) bool { return m.Leader }) {
		n.Tone = "warn"
		n.Title = id + " was asked to lead, but is not the leader yet"
		n.Text = "The election may still be running, or another node may have won it."
	}
	return v.done("cluster", n)
}

func (v *visit) join(id string) error {
	if err := v.api.JoinRunning(v.ctx, id); err != nil {
		return err
	}

	n := notice{Title: id + " has joined", Text: "Promote it to a voter once it has caught up.", Command: command("cluster", "join", id)}
	if !v.awaitMember(id, func(m apitype.Member) bool { return m.Reachable }) {
		n.Tone = "warn"
		n.Title = id + " was added as a non-voter, but has not responded yet"
		n.Text = "If it stays unreachable, start it or check its log."
	}
	return v.done("cluster", n)
}

func (v *visit) remove(id string) error {
	// A node exits after its own removal, so load what its last page needs beforehand.
	before, err := v.api.Cluster(v.ctx)
	if err = cmp.Or(err, v.loadStatus(0)); err != nil {
		return err
	}

	removed, err := v.api.RemoveMember(v.ctx, id, client.MemberOptions{Force: v.field("force") != "", Reason: v.field("reason")})
	if err != nil {
		return err
	}

	n := notice{
		Tone:    "delivered",
		Title:   id + " was removed",
		Text:    localFilesWarning + " Erase its disk, which still has the gossip key, its certificate and the events.",
		Command: command("cluster", "remove", id),
	}
	if removed.HistoryLost {
		n.Tone = "warn"
		n.Text = "Warning: " + removed.Warning + ". " + n.Text
	}
	if id != before.NodeID {
		return v.done("cluster", n)
	}

	v.Notice = n
	return v.render(http.StatusOK, "removed", "Continue on another node", v.otherConsoles(before))
}

// otherConsoles returns links to the Cluster pages of the other members that are running.
func (v *visit) otherConsoles(c apitype.Cluster) (links []choice) {
	scheme := "http"
	if v.r.TLS != nil {
		scheme = "https"
	}

	for _, m := range c.Members {
		if m.ID != c.NodeID && m.Reachable && m.HTTP != "" {
			links = append(links, choice{Label: m.ID, URL: scheme + "://" + m.HTTP + "/console/cluster"})
		}
	}
	return links
}

func (v *visit) resumeCluster() error {
	resumed, err := v.api.ResumeCluster(v.ctx, v.field("reason"))
	if err != nil {
		return err
	}

	n := notice{Title: "The cluster was resumed", Text: "It accepts events again.", Command: command("cluster", "resume")}
	if !resumed.WasHeld {
		n.Title = "The cluster is not held"
		n.Text = "It may have been resumed already, so nothing was changed."
	}
	return v.done("cluster", n)
}

// promote names the command that joins a non-member, because the page may be older than that node's removal.
func (v *visit) promote(id string) error {
	c, err := v.api.Cluster(v.ctx)
	if err != nil {
		return err
	}

	if _, ok := c.Member(id); !ok {
		return rejection(http.StatusConflict, id+" is not a member. Join it first: "+command("cluster", "join", id))
	}
	if err := v.api.SetMember(v.ctx, id, "voter"); err != nil {
		return err
	}
	return v.done("cluster", notice{Title: id + " is a voter", Command: command("cluster", "promote", id)})
}

func (v *visit) backup() error {
	stream, err := v.api.Backup(v.ctx, v.field("reason"))
	if err != nil {
		return err
	}
	defer stream.Close()

	name := "penstock-" + time.Now().UTC().Format("20060102T150405Z") + ".backup"
	if stream.Encrypted {
		name += ".age"
	}

	_, err = v.download(name, func(w io.Writer) error {
		_, err := io.Copy(w, stream)
		return err
	})
	return err
}
