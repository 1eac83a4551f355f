"""The web server with its real clients, Chromium and Prometheus: `./run nightly browser`."""
