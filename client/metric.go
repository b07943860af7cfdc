package client

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// Metric returns the responding node's value of a metric without labels.
func (c *Client) Metric(ctx context.Context, name string) (float64, error) {
	resp, err := c.do(ctx, request{method: http.MethodGet, path: "/metrics"})
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()

	var value string
	lines := bufio.NewScanner(resp.Body)

	// Read to the end, so that the connection can be reused.
	for lines.Scan() {
		if rest, ok := strings.CutPrefix(lines.Text(), name+" "); ok {
			value = rest
		}
	}
	if err := lines.Err(); err != nil {
		return 0, fmt.Errorf("read metrics: %w", err)
	}

	if value == "" {
		return 0, fmt.Errorf("the node has no metric %s", name)
	}
	return strconv.ParseFloat(value, 64)
}
