package clients

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

// The scripts check what only their language has, such as exceptions in callbacks. The id of a request's first event
// chooses the response.
func TestTheLibrariesSurviveTheTrapsOfTheirLanguages(t *testing.T) {
	systems.Only(t)
	scripts := map[string]string{
		"python":     "PYTHONPATH=../../client/python python3 -B testdata/traps.py",
		"typescript": "node testdata/traps.js",
	}

	inParallel(t, func(t *testing.T, language string) {
		var seen sync.Map
		s := newScripted(t, 1, func(c *call) {
			switch _, again := seen.LoadOrStore(c.ids[0], true); {
			case strings.HasPrefix(c.ids[0], "held"):
				<-c.request.Context().Done()
			case strings.HasPrefix(c.ids[0], "closing"):
				c.Header().Set("Connection", "close")
				c.commit()
			case strings.HasPrefix(c.ids[0], "repeated") && !again:
				c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader})
			default:
				c.commit()
			}
		})

		bash(t, ".", fmt.Sprintf("ADDRESS=%s %s", s.addresses[0], scripts[language]))
	}, "python", "typescript")
}

func TestAProgramThatEndsSendsItsEventsOrCountsThem(t *testing.T) {
	systems.Only(t)

	const python = `
import asyncio, multiprocessing, os, signal, sys, time
forking = multiprocessing.get_context("fork")
from penstock import AsyncProducer, Event, Producer
def fill(shop):
    for n in range(100):
        shop.enqueue(Event("t"))
def new(kind=Producer):
    return kind(os.environ["ADDRESS"], "c", "/s")
`

	const node = `
const { Producer } = require("../../client/typescript");
const shop = new Producer({ addresses: process.env.ADDRESS, channel: "c", source: "/s" });
for (let n = 0; n < 100; n++) shop.enqueue({ type: "t" });
`

	slow := func(c *call) { time.Sleep(200 * time.Millisecond); c.commit() }
	away := func(c *call) { c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader}) }
	inPython := func(program string) []string { return []string{"python3", "-B", "-c", python + program} }

	for name, test := range map[string]struct {
		command []string
		node    func(*call)
		stored  int
		output  string
	}{
		"Python ends":                          {inPython("fill(new())"), slow, 100, "^$"},
		"Python sends its first event at exit": {inPython("import atexit\natexit.register(fill, new())"), slow, 100, "^$"},
		"Python ends in an outage":             {inPython("fill(new())"), away, 0, "100 events have no receipt.*no-leader"},
		"Python ends, and the events are rejected": {
			inPython("fill(new())"), func(c *call) { time.Sleep(time.Second); c.forbid() }, 0, "100 events have no receipt.*403",
		},
		"a process of multiprocessing ends":                {inPython("forking.Process(target=lambda: fill(new())).start()"), slow, 100, "^$"},
		"a process of multiprocessing inherits a producer": {inPython("shop = new()\nforking.Process(target=lambda: fill(shop)).start()"), slow, 100, "^(.*Deprecat.*\n)?$"},
		"a fork ends, and leaves the events to its parent": {inPython("fill(new())\nif os.fork(): os.wait()"), slow, 100, "^(.*Deprecat.*\n)?$"},
		"Python gets SIGTERM in an outage": {inPython(`
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with new() as shop:
    fill(shop)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(60)`), away, 0, "gave up 100 events"},
		"asyncio ends": {inPython(`
async def main():
    shop = new(AsyncProducer)
    for n in range(100):
        await shop.enqueue(Event("t"))
asyncio.run(main())`), slow, 100, "^$"},
		"asyncio ends, and cancels the tasks that send": {inPython(`
async def main():
    shop = new(AsyncProducer)
    tasks = [asyncio.create_task(shop.send(Event("t"))) for n in range(100)]
    await asyncio.sleep(0)
asyncio.run(main())`), away, 0, "100 events were cancelled"},
		"asyncio gets SIGTERM while it awaits the outcomes": {inPython(`
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
async def main():
    async with new(AsyncProducer) as shop:
        outcomes = [await shop.enqueue(Event("t")) for n in range(100)]
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGTERM)
        await asyncio.gather(*outcomes)
asyncio.run(main())`), away, 0, "100 events were cancelled"},
		"Python ends, and logging.config has disabled the logger": {
			inPython("import logging.config\nlogging.config.dictConfig({'version': 1})\nfill(new())"), away, 0, "100 events have no receipt",
		},
		"Node ends":  {[]string{"node", "-e", node}, slow, 100, "^$"},
		"Node exits": {[]string{"node", "-e", node + "process.exit()"}, slow, 0, "100 events have no receipt"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newScripted(t, 1, test.node)

			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			cmd := exec.CommandContext(ctx, test.command[0], test.command[1:]...)
			cmd.Env = append(os.Environ(), "PYTHONPATH=../../client/python", "ADDRESS="+s.addresses[0])

			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.Regexp(t, test.output, string(out))
			_, stored := s.seen()
			require.Len(t, stored, test.stored)
		})
	}
}
