module altair/clients/go

go 1.27.0

require github.com/coder/websocket v1.8.17
