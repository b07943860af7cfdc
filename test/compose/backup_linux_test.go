package compose

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"penstock/internal/testkit/agekey"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/wait"
)

const backupFile = "deploy/compose/backup.yml"

func TestBackupFileOfComposePassesOnOnlyKnownSettings(t *testing.T) {
	var f composeFile
	readYAML(t, backupFile, &f)
	values := map[string]string{"BUCKET": "acme-backups", "PREFIX": "prod", "REGION": "eu-central-1", "ENDPOINT": "https://s3.example", "TO": agekey.New(t).Public}

	for _, name := range nodes {
		environ := []string{"PENSTOCK_NODE_ID=" + name, "PENSTOCK_NODE_DATA_DIR=/data", "PENSTOCK_WAL_STORAGE=disk"}
		for variable := range f.Services[name].Environment {
			environ = append(environ, variable+"="+values[variable[strings.LastIndex(variable, "_")+1:]])
		}

		check := exec.Command(penstock(t), "config", "check", os.DevNull) // an unknown key of a known section is an error
		check.Env = environ
		out, err := check.CombinedOutput()
		require.NoError(t, err, "%s", out)

		require.Contains(t, f.Services[name].Environment, "PENSTOCK_BACKUP_ENCRYPT_TO")
		require.Contains(t, f.Services[name].Environment, "AWS_SECRET_ACCESS_KEY")
	}
}

// listen opens a port on the engine's host, which for a private engine is its network namespace.
func (e *engine) listen() (l net.Listener, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if e.pid != 0 {
			runtime.LockOSThread() // for good, so that the thread ends with this goroutine
			var namespace *os.File
			if namespace, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", e.pid)); err != nil {
				return
			}
			defer namespace.Close()
			if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
				return
			}
		}
		l, err = net.Listen("tcp4", ":0")
	}()
	<-done
	return l, err
}

// serveBucket returns the URL under which containers reach an empty bucket.
func (p *project) serveBucket() string {
	target, err := url.Parse(testbucket.InMemory(p.t).URL)
	require.NoError(p.t, err)
	l, err := p.engine.listen()
	require.NoError(p.t, err)
	server := &http.Server{Handler: httputil.NewSingleHostReverseProxy(target)}
	go func() { _ = server.Serve(l) }()
	p.t.Cleanup(func() { _ = server.Close() })
	host := regexp.MustCompile(`inet ([\d.]+)`).FindStringSubmatch(p.must(p.output("ip", "-4", "address", "show", "docker0")))
	require.NotNil(p.t, host)
	return fmt.Sprintf("http://%s:%d", host[1], l.Addr().(*net.TCPAddr).Port)
}

func TestComposeIsRestoredFromABucketAsPrinted(t *testing.T) {
	systems.OnlyInAll(t)
	e, err := findEngine(t)
	if err != nil {
		t.Skipf("no containers were started, only the files were checked: %v", err)
	}
	p, key := newProject(t, e), agekey.New(t)
	e.env = append(e.env, testbucket.Env...)
	e.env = append(e.env, "COMPOSE_FILE=docker-compose.yml:"+backupFile, "PENSTOCK_BACKUP_S3_BUCKET="+testbucket.Name,
		"PENSTOCK_BACKUP_S3_REGION=us-east-1", "PENSTOCK_BACKUP_S3_ENDPOINT="+p.serveBucket(), "PENSTOCK_BACKUP_ENCRYPT_TO="+key.Public)
	here := strings.NewReplacer("docker compose", strings.Join(e.compose, " "), "bin/penstock", p.binary, "key.txt", key.File,
		"127.0.0.1:7070", p.addrs["n1"], "deploy/compose/secrets", p.secrets)
	follow := func(commands string) string {
		return p.must(p.output("bash", "-euc", "cd "+root+"\n"+here.Replace(commands)))
	}
	follow("docker compose up -d")
	p.waitReady()
	p.applyChannel()
	sent := &sent{p: p}
	sent.through(200)
	last := decode[struct {
		Index uint64 `json:"last_index"`
	}](p, p.must(p.run("", []string{p.leader()}, "cluster", "status", "-o", "json"))).Index
	wait.For(t, "the events are in the bucket", func() error {
		out, err := p.run("", nil, "status", "-o", "json")
		var saved uint64
		if m := regexp.MustCompile(`"saved_index": *(\d+)`).FindStringSubmatch(out); m != nil {
			_, _ = fmt.Sscan(m[1], &saved)
		}
		if saved < last {
			return fmt.Errorf("index %d of %d is saved: %v", saved, last, err)
		}
		return nil
	})
	p.step("saved")

	page, err := os.ReadFile(filepath.Join(root, "docs/operate/recover.md"))
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n### With Compose\n")
	section, _, _ = strings.Cut(section, "\n#")
	steps := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1)
	require.Len(t, steps, 3)

	for _, step := range steps {
		t.Log(follow(step[1]))
	}
	p.step("restored")
	p.waitReady()
	p.must(p.run("", nil, "cluster", "resume", "--yes"))
	sent.through(50)
	require.Equal(t, 250, strings.Count(p.must(p.run("", nil, "tail", "orders", "-o", "json")), `"n":`))
}
