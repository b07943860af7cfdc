package console

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// startDemo runs "penstock dev --demo" until it has dead letters. It returns the address of its console.
func startDemo(t *testing.T) (home string, api *client.Client) {
	binary, err := launch.Binary()
	require.NoError(t, err)
	base := launch.Ports(t, 30)
	dir := t.TempDir()
	dev, err := launch.Start(exec.Command(binary, "dev", "--demo", "--data", dir, "--port-base", strconv.Itoa(base)), filepath.Join(dir, "log"))
	require.NoError(t, err)
	t.Cleanup(dev.Kill)
	address := launch.Addr(base)
	api, err = client.New(client.Config{Addresses: []string{address}})
	require.NoError(t, err)
	t.Cleanup(func() { api.Close() })
	wait.For(t, "the demo has dead letters", func() error {
		e, err := api.Emitter(t.Context(), "orders", "billing")
		if err == nil && e.Ledger.Dead < 5 {
			return fmt.Errorf("it has %d", e.Ledger.Dead)
		}
		return err
	})
	return "http://" + address + "/console/", api
}

func TestTheDemoIsFixedByClicksAlone(t *testing.T) {
	systems.Only(t)
	home, api := startDemo(t)
	b := startBrowser(t)

	b.open(home)
	b.checkAccessibility("demo")

	b.click("#demo", "Fix billing")
	b.shows("accepts refunds now")

	wait.For(t, "no dead letter is left", func() error { // one may have failed just before the fix
		if b.open(home + "dead-letters"); eval[bool](b, `document.querySelector("#group") === null`) {
			return nil
		}
		b.click("#group", "Replay ")
		b.comesToShow("The replay is done")
		return fmt.Errorf("the page says: %s", b.text())
	})

	e, err := api.Emitter(t.Context(), "orders", "billing")
	require.NoError(t, err)
	require.Zero(t, e.Ledger.Dead)
	require.Empty(t, b.takeComplaints())
}
