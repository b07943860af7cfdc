package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
)

// serverCPU sums the CPU seconds in the metrics of all members. It fails if any member does not answer.
func (a *app) serverCPU(ctx context.Context, c apitype.Cluster, token string) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	sum := 0.0
	for _, m := range c.Members {
		v, err := a.processCPU(ctx, m.HTTP, token)
		if err != nil {
			return 0, fmt.Errorf("metrics of %s: %w", m.ID, err)
		}
		sum += v
	}
	return sum, nil
}

func (a *app) processCPU(ctx context.Context, addr, token string) (float64, error) {
	const metric = "process_cpu_seconds_total "
	tlsConfig, err := a.tlsConfig()
	if err != nil {
		return 0, err
	}
	scheme := "http://"
	if tlsConfig != nil {
		scheme = "https://"
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+addr+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := (&http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return 0, errors.New(resp.Status)
	}
	for s := bufio.NewScanner(resp.Body); s.Scan(); {
		if v, ok := strings.CutPrefix(s.Text(), metric); ok {
			return strconv.ParseFloat(v, 64)
		}
	}
	return 0, fmt.Errorf("no %s", strings.TrimSpace(metric))
}
