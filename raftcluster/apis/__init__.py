"""The objects that programs use as `node.config`, `node.lease`, `node.notifications` and `node.quarantine`.

Each package proposes to the state machine of its name in `raftcluster.machines` and reads its tables; begin with its `api`. They share `stream`
(reading numbered items in order), and otherwise do not import one another. The greylist's counterpart is `raftcluster.greylist`.
"""
