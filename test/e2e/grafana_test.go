package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/wait"
)

// busyPanels must show more than 0 for a channel with traffic, forged webhooks, a failing destination and a queue.
var busyPanels = []string{"Accepted events", "Rejected requests", "Delivered events", "Dead letters", "Failed attempts", "Delivery latency", "Queues"}

// dashboardQueries returns the title of the panel or variable for each query of deploy/grafana/penstock.json.
func dashboardQueries(t *testing.T) map[string]string {
	text, err := os.ReadFile("../../deploy/grafana/penstock.json")
	require.NoError(t, err)
	var dashboard struct {
		Templating struct {
			List []struct{ Name, Type, Query string }
		}
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	require.NoError(t, json.Unmarshal(text, &dashboard))
	titles := map[string]string{}
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			require.Equal(t, strings.Count(target.Expr, "penstock_"), strings.Count(target.Expr, `job="$cluster"`), "%s mixes clusters", p.Title)
			titles[target.Expr] = p.Title
		}
	}
	require.Len(t, titles, strings.Count(string(text), `"expr"`), "a query is repeated, or lies in a collapsed row")
	require.Subset(t, slices.Collect(maps.Values(titles)), busyPanels)
	for _, v := range dashboard.Templating.List {
		if v.Type == "query" { // label_values is a function of Grafana
			m := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`).FindStringSubmatch(v.Query)
			require.NotNil(t, m, v.Query)
			titles[fmt.Sprintf(`%s unless on (%s) vector(1)`, m[1], m[2])] = v.Name // only the series that have the label
		}
	}
	return titles
}

// requireDashboardData calls send until the Prometheus at addr has had data for each query of the dashboard.
func requireDashboardData(t *testing.T, addr string, send func() error) {
	open := dashboardQueries(t)
	variables := strings.NewReplacer("$cluster", "penstock", "$channel", "(orders|stripe)", "$emitter", "(files|hook|jobs)", "$__rate_interval", "2m")
	wait.For(t, "every query of the dashboard has data", func() error {
		errs := []error{send()}
		for query, title := range open {
			value, err := highestValue(addr, variables.Replace(query))
			if err == nil && value <= 0 && slices.Contains(busyPanels, title) {
				err = errors.New("it is 0")
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %s: %w", title, query, err))
				continue
			}
			delete(open, query)
		}
		return errors.Join(errs...)
	})
}

// highestValue runs a query. It fails unless a series has a number.
func highestValue(addr, query string) (float64, error) {
	resp, err := (&http.Client{Timeout: 10 * time.Second}).PostForm("http://"+addr+"/api/v1/query", url.Values{"query": {query}})
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	var response struct {
		Error string
		Data  struct{ Result []struct{ Value [2]any } }
	}
	if err := json.NewDecoder(resp.Body).Decode(&response); err != nil {
		return 0, err
	}
	var values []float64
	for _, series := range response.Data.Result {
		if v, err := strconv.ParseFloat(fmt.Sprint(series.Value[1]), 64); err == nil && !math.IsNaN(v) && !math.IsInf(v, 0) {
			values = append(values, v)
		}
	}
	if len(values) == 0 {
		return 0, fmt.Errorf("no data %s", response.Error)
	}
	return slices.Max(values), nil
}
