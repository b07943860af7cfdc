package release

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

const address = "example.com/Someone/penstock"

// publisher runs the steps of a release in a clone, with a home directory of its own. So it has none of this machine's
// logins, and cannot publish anything for real.
type publisher struct {
	t                    *testing.T
	clone, dist, version string
	env                  []string
}

func newPublisher(t *testing.T) *publisher {
	p := &publisher{t: t, clone: t.TempDir(), dist: t.TempDir(), version: strings.TrimSpace(read(t, root+"/VERSION"))}
	// No step needs Go. Go's telemetry and Git's maintenance would go on writing while the test removes its directories.
	p.env = []string{"HOME=" + t.TempDir(), "PATH=" + os.Getenv("PATH"), "GO=true", "ADDRESS=" + address}
	p.shell(`printf '[user]\nname = test\nemail = test@example.com\n[maintenance]\nauto = false\n' >~/.gitconfig`)
	p.shell(`cd "$0" && git ls-files -z Makefile VERSION LICENSE CHANGELOG.md go.mod connect/go.mod '*.mk' deploy client tools |
		tar -c --null -T - | tar -x -C "$1"`, absolute(t, root), p.clone)
	p.shell(`git init -q && git add -Af && git commit -qm test`)
	// Without root, the programs are installed in the repository.
	p.shell(`mkdir bin && { [ ! -d "$0" ] || ln -s "$0" bin/store; }`, absolute(t, root+"/bin/store"))
	return p
}

func (p *publisher) command(name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(p.t.Context(), name, args...)
	cmd.Dir = p.clone
	cmd.Env = p.env
	return cmd
}

func (p *publisher) make(target string, settings ...string) *exec.Cmd {
	return p.command("make", append([]string{target, "DIST=" + p.dist}, settings...)...)
}

func (p *publisher) shell(script string, args ...string) string {
	p.t.Helper()
	return strings.TrimSpace(run(p.t, p.command("bash", append([]string{"-euc", script}, args...)...)))
}

func (p *publisher) requireFailure(cmd *exec.Cmd, message string) {
	p.t.Helper()
	out, err := cmd.CombinedOutput()
	require.Error(p.t, err, "%s", out)
	require.Contains(p.t, string(out), message)
}

// startRegistry starts a registry that demands a login, and returns its host.
func (p *publisher) startRegistry() string {
	behind := launch.FreeAddr(p.t)
	process, err := launch.Start(exec.Command(program(p.t, "crane"), "registry", "serve", "--address", behind), p.t.TempDir()+"/log")
	require.NoError(p.t, err)
	p.t.Cleanup(process.Kill)
	require.Eventually(p.t, func() bool {
		conn, err := net.Dial("tcp", behind)
		return err == nil && conn.Close() == nil
	}, time.Minute, 20*time.Millisecond)

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: behind})
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "someone" || password != "secret" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	p.t.Cleanup(front.Close)
	host := front.Listener.Addr().String()
	p.env = append(p.env, "REGISTRY="+host+"/Someone/penstock", "REGISTRY_USER=someone", "REGISTRY_TOKEN=secret")
	return host
}

// addImage writes an image with one small file, in the form in which "make release" writes its images.
func (p *publisher) addImage(arch string) {
	p.shell(`cd "$0" && tar -cf layer.tar -C "$1" VERSION
		SOURCE_DATE_EPOCH=1 jq -Rs --arg version "$2" --arg revision test --arg arch "$3" \
			--arg layer "$(sha256sum layer.tar | cut -c -64)" -f "$1/deploy/release/image.jq" "$5" >config.json
		echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' >manifest.json
		tar -czf "$4/penstock_$2_linux_$3.image.tar.gz" config.json layer.tar manifest.json`,
		p.t.TempDir(), p.clone, p.version, arch, p.dist, absolute(p.t, root+"/Dockerfile"))
}

func TestReleaseCheckRejectsAWrongTagModulePathOrChangelog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	p := newPublisher(t)
	tag := "TAG=v" + p.version
	p.requireFailure(p.make("release-check", "TAG=v0.0.1"), "the file VERSION has "+p.version)
	p.requireFailure(p.make("release-check", tag), "make module-path MODULE="+address)
	p.shell(`sed -i "s|^module .*|module $0|" go.mod`, address)
	p.shell(`printf '## %s (unreleased)\nnew\n## 0.0.1\nold\n' "$0" >CHANGELOG.md`, p.version)
	p.requireFailure(p.make("release-check", tag), "CHANGELOG.md has no text")
	p.shell(`sed -i 's/ (unreleased)//' CHANGELOG.md`)
	run(t, p.make("release-check", tag))
}

func TestOnlyACleanCheckoutOfTheReleaseIsBuiltWithTheBareVersion(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	p := newPublisher(t)
	p.shell(`echo /bin/ >.git/info/exclude && echo 9.0.0 >VERSION`)

	for _, step := range []struct {
		state, script string
		isRelease     bool
	}{
		{"before the release", `echo '## 9.0.0 (unreleased)' >CHANGELOG.md && git commit -qam open`, false},
		{"the commit that completes the heading", `echo '## 9.0.0' >CHANGELOG.md && git commit -qam release`, true},
		{"a changed file", `echo >>LICENSE`, false},
		{"a new file", `git checkout -q LICENSE && touch new.go`, false},
		{"a later commit", `git add new.go && git commit -qm later`, false},
		{"a shallow clone of it", `git rev-parse HEAD >.git/shallow`, false},
		{"a shallow clone of the tag", `git tag v9.0.0`, true},
		{"the heading's commit, if the tag is elsewhere", `rm .git/shallow && git checkout -q HEAD^`, false},
		{"a source archive", `git checkout -q v9.0.0 && rm -rf .git`, false},
	} {
		p.shell(step.script)
		want := "main.version=9.0.0-dev."
		if step.isRelease {
			want = "main.version=9.0.0 "
		}
		require.Contains(t, p.shell("make --dry-run build-core"), want, step.state)
	}
}

func TestPublishedChartNamesThePublishedImageOfAllPlatforms(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	p := newPublisher(t)
	image := p.startRegistry() + "/someone/penstock"
	chart := image + "/charts/penstock"
	crane, helm := program(t, "crane"), program(t, "helm")
	p.addImage("amd64")
	p.addImage("arm64")
	outputs := filepath.Join(t.TempDir(), "outputs")

	p.requireFailure(p.make("publish-image", "REGISTRY_TOKEN=wrong"), "401")
	run(t, p.make("publish-image", "GITHUB_OUTPUT="+outputs))
	run(t, p.make("publish-chart", "GITHUB_OUTPUT="+outputs, "HELM_PUSH_FLAGS=--plain-http", "REGISTRY_TOKEN="))

	platforms := p.shell(`"$0" manifest "$1" | jq -r '.manifests[].platform | .os + "/" + .architecture'`, crane, image+":"+p.version)
	require.Equal(t, "linux/amd64\nlinux/arm64", platforms)
	digest := func(name string) string { return p.shell(`"$0" digest "$1"`, crane, name+":"+p.version) }
	require.Equal(t, fmt.Sprintf("name=%s\ndigest=%s\nname=%s\ndigest=%s\n", image, digest(image), chart, digest(chart)), read(t, outputs))
	manifests := p.shell(`"$0" template prod "oci://$1" --version "$2" --plain-http --set secrets.tls=tls,secrets.tokens=tokens`,
		helm, chart, p.version)
	require.Contains(t, manifests, fmt.Sprintf(`image: "%s:%s@%s"`, image, p.version, digest(image)))
}

func TestModuleTagsCanBePushedAgainButNeverMove(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	p := newPublisher(t)
	p.shell(`git init -q --bare "$0" && git remote add origin "$0"`, t.TempDir())
	run(t, p.make("publish-modules"))
	tags := p.shell("git ls-remote origin")
	require.Len(t, strings.Split(tags, "\n"), 4)
	for _, library := range []string{"client", "plugin"} {
		require.Contains(t, tags, fmt.Sprintf("%s\trefs/tags/%s/v%s", p.shell("git rev-parse HEAD"), library, p.version))
	}
	require.Empty(t, p.shell("git status --porcelain"))

	// A maintainer who repeats the step has another name, time and time zone than the workflow.
	run(t, p.make("publish-modules", "GIT_AUTHOR_NAME=other", "GIT_COMMITTER_DATE=2030-01-01T00:00:00", "TZ=JST-9"))
	require.Equal(t, tags, p.shell("git ls-remote origin"))

	p.shell(`git commit -qm later --allow-empty`)
	p.requireFailure(p.make("publish-modules"), "already exists")
}

func TestLibrariesGetTheOwnersNamesAndInstall(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	p := newPublisher(t)
	run(t, p.make("release-libraries"))
	require.Empty(t, p.shell(`ls "$0"`, p.dist), "a library without a name is left out")
	run(t, p.make("release-libraries", "PYPI_NAME=someones-penstock", "NPM_NAME=@someone/penstock"))

	installed := t.TempDir()
	p.shell(`"$0" install --quiet --no-index --no-compile --target "$1" "$2"/pypi/*.whl
		cd "$1" && python3 -c 'from penstock import Producer, Verifier'`, absolute(t, root+"/bin/servers/flit/bin/pip"), installed, p.dist)
	metadata := read(t, installed+"/someones_penstock-"+p.version+".dist-info/METADATA")
	require.Contains(t, metadata, "Source, https://"+address)
	require.NotContains(t, metadata, "Private ::")

	p.shell(`cd "$0" && npm install --silent --offline --prefix . "$1"/npm/*.tgz
		node -e 'require("assert")(require("@someone/penstock").Producer)'`, installed, p.dist)
	registry := startRecorder(t)
	p.shell(`printf 'registry=http://%s/\n//%s/:_authToken=secret\nupdate-notifier=false\n' "$0" "$0" >~/.npmrc`, registry.host)
	run(t, p.make("publish-npm"))
	var sent struct {
		Access   string
		Versions map[string]struct{ Repository struct{ URL string } }
	}
	require.NoError(t, json.Unmarshal([]byte(registry.bodies()["PUT /@someone/penstock"]), &sent))
	require.Equal(t, "public", sent.Access)
	require.Equal(t, "git+https://"+address+".git", sent.Versions[p.version].Repository.URL)
}

func TestReleasePageGetsTheNotesAndExactlyTheCheckedFiles(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	p := newPublisher(t)
	github := startRecorder(t)
	// gh speaks plain HTTP to this one host.
	p.env = append(p.env, "ADDRESS=github.localhost/someone/penstock", "HTTP_PROXY=http://"+github.host, "GH_TOKEN=secret",
		"GH_TELEMETRY=false", "GH_NO_UPDATE_NOTIFIER=1")
	p.shell(`printf '## 9.0.0\nlater\n## %s\n[a](LICENSE) [b](https://example.com)\n## 0.0.1\nold\n' "$0" >CHANGELOG.md`, p.version)
	p.shell(`cd "$0" && echo good >binary && sha256sum binary >SHA256SUMS && echo other >stray && echo bad >binary`, p.dist)
	p.requireFailure(p.make("publish-files"), "binary: FAILED")
	require.Empty(t, github.bodies())

	p.shell(`echo good >"$0/binary"`, p.dist)
	run(t, p.make("publish-files"))
	got := github.bodies()
	require.Equal(t, "good\n", got["POST binary"])
	require.Equal(t, read(t, p.dist+"/SHA256SUMS"), got["POST SHA256SUMS"])
	require.NotContains(t, got, "POST stray")
	var page struct {
		Tag  string `json:"tag_name"`
		Body string
	}
	require.NoError(t, json.Unmarshal([]byte(got["POST /repos/someone/penstock/releases"]), &page))
	require.Equal(t, "v"+p.version, page.Tag)
	require.Equal(t, "[a](https://github.localhost/someone/penstock/blob/v"+p.version+"/LICENSE) [b](https://example.com)\n", page.Body)
}

// recorder stands in for npm's registry and for GitHub's API. It finds nothing, and accepts every write.
type recorder struct {
	host   string
	writes sync.Map
}

func startRecorder(t *testing.T) *recorder {
	rec := &recorder{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead {
			http.NotFound(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		rec.writes.Store(r.Method+" "+cmp.Or(r.URL.Query().Get("name"), r.URL.Path), string(body))
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"url": "http://%[1]s/release", "upload_url": "http://%[1]s/assets"}`, r.Host)
	}))
	t.Cleanup(server.Close)
	rec.host = server.Listener.Addr().String()
	return rec
}

// bodies returns the body of each write, by its method and its path. An uploaded file has its name instead of the path.
func (rec *recorder) bodies() map[string]string {
	all := map[string]string{}
	for request, body := range rec.writes.Range {
		all[request.(string)] = body.(string)
	}
	return all
}

// program returns the path of a program that tools/servers/install.sh has installed.
func program(t *testing.T, name string) string {
	return absolute(t, filepath.Join(root, "bin/servers", name, "bin", name))
}

func absolute(t *testing.T, path string) string {
	path, err := filepath.Abs(path)
	require.NoError(t, err)
	return path
}
