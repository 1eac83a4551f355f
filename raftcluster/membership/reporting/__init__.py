"""What operators and applications are told about membership: advice, events and the audit log."""
