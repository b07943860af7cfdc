package clients

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

// framework has what the example in docs/guides/frameworks.md leaves out.
type framework struct {
	language string // of the example's block
	mark     string // occurs first in that block
	serve    string // code that serves the example on the port PORT
}

// frameworks have the names under which tools/servers/install.sh installs them.
var frameworks = map[string]framework{
	"express": {"js", "import express", `app.listen(PORT, "127.0.0.1");`},
	"fastify": {"js", "import Fastify", `await app.listen({ port: PORT, host: "127.0.0.1" });`},
	"hono": {"js", "function POST", `import { Hono } from "hono";
import { serve } from "@hono/node-server";
serve({ fetch: new Hono().post("/hook", (c) => POST(c.req.raw)).fetch, port: PORT, hostname: "127.0.0.1" });`},
	"flask":   {"python", "from flask", `app.run(port=PORT)`},
	"fastapi": {"python", "from fastapi", "import uvicorn\nuvicorn.run(app, port=PORT)"},
	"django": {"python", "from django", `from django.conf import settings
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.urls import path
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", DATA_UPLOAD_MAX_MEMORY_SIZE=DATA_UPLOAD_MAX_MEMORY_SIZE,
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"])
urlpatterns = [path("hook", hook)]
run("127.0.0.1", PORT, get_wsgi_application(), threading=True)`},
}

// preludes define verifier and handle. handle appends the event's id to the file "handled".
var preludes = map[string]string{
	"js": `import { appendFileSync } from "node:fs";
import { Unverified, Verifier } from "CLIENT/typescript/lib/index.js";
const verifier = new Verifier("SECRET");
const handle = (event) => appendFileSync("handled", event.id + " ");
`,
	"python": `import sys
sys.path.append("CLIENT/python")
from penstock import Unverified, Verifier
verifier = Verifier("SECRET")
def handle(event):
    with open("handled", "a") as file:
        file.write(event.id + " ")
`,
}

func TestTheGuidesExamplesForFastifyAndFlaskGetEveryDelivery(t *testing.T) {
	systems.Only(t)
	inParallel(t, receivesEveryDelivery, "fastify", "flask")
}

func TestTheGuidesExamplesForOtherFrameworksGetEveryDelivery(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	inParallel(t, receivesEveryDelivery, "express", "hono", "fastapi", "django")
}

// startExample returns the URL of the example's route. It runs in dir.
func startExample(t *testing.T, name, dir string) string {
	guide, err := os.ReadFile("../../docs/guides/frameworks.md")
	require.NoError(t, err)
	f, port, installed := frameworks[name], launch.Ports(t, 1), filepath.Join(repository(t), "bin/servers", name)
	require.DirExists(t, installed+"/", "run make all-deps")
	blocks := regexp.MustCompile("(?s)```"+f.language+"\n(.*?)```").FindAllStringSubmatch(string(guide), -1)
	at := slices.IndexFunc(blocks, func(block []string) bool { return strings.Contains(block[1], f.mark) })
	require.GreaterOrEqual(t, at, 0, "the guide has no example with %q", f.mark)
	fill := strings.NewReplacer("CLIENT", repository(t)+"/client", `"SECRET"`, `"`+newSecret+`"`, "PORT", fmt.Sprint(port)).Replace
	program := fill(preludes[f.language]) + blocks[at][1] + fill(f.serve)

	cmd := exec.Command(installed+"/bin/python", "-B", "-c", program)
	if f.language == "js" {
		require.NoError(t, os.Symlink(installed+"/node_modules", dir+"/node_modules"))
		cmd = exec.Command("node", "--input-type=module", "-e", program)
	}
	cmd.Dir = dir
	p, err := launch.Start(cmd, dir+"/log")
	require.NoError(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			log, _ := os.ReadFile(dir + "/log")
			t.Logf("%s", log)
		}
	})
	require.Eventually(t, func() bool {
		c, err := net.Dial("tcp", launch.Addr(port))
		return err == nil && c.Close() == nil
	}, patience, 25*time.Millisecond)
	return "http://" + launch.Addr(port) + "/hook"
}

func receivesEveryDelivery(t *testing.T, name string) {
	dir := t.TempDir()
	url := startExample(t, name, dir)
	events := []event.Event{
		{ID: "json", DataKind: event.DataJSON, Data: []byte(`{"cents": 1.0}`)},
		{ID: "none", DataKind: event.DataNone},
		{ID: "empty", DataKind: event.DataBinary, DataContentType: "application/json"},
		{ID: "text", DataKind: event.DataText, DataContentType: "text/plain", Data: []byte("Zürich")},
		{ID: "bytes", DataKind: event.DataBinary, DataContentType: "application/octet-stream", Data: []byte{0, 255}},
		{ID: "untyped", DataKind: event.DataBinary, Data: []byte{0, 255}},
		{ID: "form", DataKind: event.DataBinary, DataContentType: "application/x-www-form-urlencoded", Data: []byte("a=1&b=%20")},
		{ID: "structured", Subject: strings.Repeat("ü", 2000), DataKind: event.DataJSON, Data: []byte("1")},
		{ID: "large", DataKind: event.DataText, DataContentType: "text/plain", Data: []byte(strings.Repeat("x", 8<<20))},
	}
	var ids string
	for i := range events {
		events[i].Source, events[i].Type = source, "t"
		require.Equal(t, http.StatusNoContent, deliver(t, url, events[i]), events[i].ID)
		ids += events[i].ID + " "
	}
	require.Equal(t, http.StatusNoContent, deliver(t, url, events...))
	forged, err := http.Post(url, "application/json", strings.NewReader("{}"))
	require.NoError(t, err)
	require.NoError(t, forged.Body.Close())
	require.Equal(t, http.StatusUnauthorized, forged.StatusCode)
	handled, err := os.ReadFile(dir + "/handled")
	require.NoError(t, err)
	require.Equal(t, ids+ids, string(handled))
}
