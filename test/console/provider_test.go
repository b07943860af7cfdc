package console

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testissuer"
	"penstock/internal/testkit/wait"
)

func TestASessionFromARealProviderEndsInTheEditorBehindAProxy(t *testing.T) {
	systems.Only(t)
	c := newCluster(t)
	c.start(c.startProvider())
	d := openDesk(t, c)
	b, home := d.b, c.startProxy()+"console/"

	logIn := func() {
		b.click("main", "Log in with single sign-on")
		b.typeInto("[name=name]", "olga")
		b.click("main", "Sign in")
		b.shows("olga@example.com")
	}

	b.forgetSession()
	b.open(home)
	logIn()
	edited := d.edit(t, home, "interrupted")
	b.click("main", "Preview changes")

	b.forgetSession()
	b.click("main", "Apply")
	b.shows("Your session has ended")
	require.Equal(t, edited, b.value("#file"))

	b.do(chromedp.Reload())
	logIn()
	b.shows("Your unsaved edits have been restored")
	b.click("main", "Preview changes")
	b.click("main", "Apply")
	b.shows("interrupted is now at version 2")
	require.Equal(t, home+"channel?name=interrupted", eval[string](b, "location.href"))

	b.click(".tabs", "Spec")
	require.NotContains(t, b.text(), "unsaved edits")
}

// startProvider runs oidc-provider, with the console as its client; see testdata/provider.mjs.
func (c *cluster) startProvider() provider {
	port := launch.Ports(c.t, 1)
	front := httptest.NewTLSServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: launch.Addr(port)})
		r.SetXForwarded()
	}})
	c.t.Cleanup(front.Close)

	p := provider{
		url:    front.URL,
		caFile: c.write("provider.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}))),
		secret: "the-secret-of-the-console",
	}
	module := installed(c.t, "oidc-provider/node_modules/oidc-provider/lib/index.js")
	command := exec.Command("node", "testdata/provider.mjs", module, strconv.Itoa(port), p.url, testissuer.Audience, p.secret, c.consoleURL()+"/callback")
	process, err := launch.Start(command, filepath.Join(c.dir, "provider.log"))
	require.NoError(c.t, err)
	c.t.Cleanup(process.Kill)

	wait.For(c.t, "the provider responds", func() error {
		response, err := http.Get("http://" + launch.Addr(port) + "/.well-known/openid-configuration")
		if err != nil {
			return fmt.Errorf("read its configuration: %w", err)
		}
		return response.Body.Close()
	})
	return p
}
