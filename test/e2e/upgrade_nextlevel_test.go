package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// With the build tag nextlevel, the binary knows one more feature level, with one feature: this type of a channel.
const nextLevelType = "next-level"

// Here this build is the older one, so the test shows how it will treat its successor. The upgrade from the last release
// cannot show that, and has no feature whose rejection it could test in every release.
func TestAFeatureOfTheNextReleaseWaitsForItsLevel(t *testing.T) {
	systems.Only(t)
	u := startUpgradeBetween(t, binary, buildNextLevel(t))
	n1, n2, n3 := u.nodes[0], u.nodes[1], u.nodes[2]

	t.Log("an upgraded node rejects the feature, whichever version leads")
	u.restart(n1, u.next)
	u.restart(n2, u.next)
	for _, leader := range []*process{n3, n1} {
		u.makeLeader(leader)
		u.checkNewFeatureIsRejected(n2, "waiting for n3")
	}
	u.checkLeaderRejectsNewFeature(n1, n3)
	u.checkLevelIsStill(u.previous.level)
	u.checkSameState()

	t.Log("after the last upgrade, every node accepts it")
	u.restart(n3, u.next)
	u.awaitLevel(u.next.level)
	for _, p := range u.nodes {
		u.eventually(p.ID+" to accept the new feature", func() error {
			if status, body := p.putNewFeature(); status >= http.StatusMultipleChoices {
				return fmt.Errorf("%d %s", status, body)
			}
			return nil
		})
	}
	u.checkPreviousReleaseIsRefused()
	u.checkSameState()
}

// buildNextLevel builds the stand-in for the next release.
func buildNextLevel(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "penstock")
	cmd := exec.CommandContext(t.Context(), "go", "build", "-tags", "nextlevel", "-o", path, "penstock/cmd/penstock")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}

func (p *process) putNewFeature() (status int, body string) {
	spec := channelSpec("new", `"type":"`+nextLevelType+`"`, `{"name":"e","kind":"stdout"}`)
	return p.do(http.MethodPut, "/v1/channels/new", "application/json", spec)
}

func (u *upgrade) checkNewFeatureIsRejected(p *process, reason string) {
	u.eventually(p.ID+" to reject the new feature", func() error {
		status, body := p.putNewFeature()
		if status >= http.StatusInternalServerError { // an election
			return fmt.Errorf("%d %s", status, body)
		}

		require.Equal(u.t, http.StatusConflict, status, body)
		require.Contains(u.t, body, nextLevelType+" needs feature level")
		return mustContain(body, reason) // A node that has just restarted may be listed too.
	})
}

// checkLeaderRejectsNewFeature sends the feature to an old node, which does not recognize it as new, and so forwards it.
func (u *upgrade) checkLeaderRejectsNewFeature(leader, old *process) {
	u.eventually("the leader to reject the new feature", func() error {
		u.makeLeader(leader)
		_, body := old.putNewFeature()

		err := mustContain(body, nextLevelType+" needs feature level")
		if err != nil {
			old.do(http.MethodDelete, "/v1/channels/new", "", nil) // The old node may have won an election.
		}
		return err
	})
}
