"""The calls that each socket is expected to allow."""

OTHER_USER = 54_321
RIGHTS = {
    "read change workers": """status config.revision config.reports lease.list notifications.follow notifications.list
        notifications.last notifications.cursor greylist.stats greylist.settings greylist.settings_revision
        greylist.settings_history greylist.exemptions quarantine.settings quarantine.settings_after quarantine.usage
        status.metrics""",
    "read change": """status.watch members.facts members.features members.list members.get members.preferred
        members.outdated backups.status certs.show certs.progress""",
    "change workers": """config.local.get config.local.keys config.get config.effective config.entry config.keys
        config.set config.delete config.transact config.rollback config.revision_at config.log config.history has_result
        config.diff config.at config.verify config.schemas config.watch notifications.publish notifications.acknowledge
        config.unregister
        notifications.advance notifications.seek notifications.forget greylist.lists.add greylist.lists.add_all
        greylist.lists.remove greylist.lists.show greylist.lists.test greylist.lists.changes greylist.lists.revision
        greylist.lists.files greylist.lists.part greylist.lists.put_part greylist.lists.put_file greylist.records.show
        greylist.records.forget greylist.records.acts greylist.records.page greylist.records.header greylist.records.put
        greylist.records.put_clients greylist.correspondents.add greylist.explain greylist.configure
        greylist.renew_exemptions quarantine.list quarantine.search quarantine.describe quarantine.is_malware
        quarantine.show quarantine.headers quarantine.release quarantine.discard quarantine.select
        quarantine.release_many quarantine.discard_many quarantine.configure""",
    "change": """members.prefer audit transfer verify web.links web.withdraw files.put files.get files.remove files.log
        files.rollback files.results files.stored files.hosts logs.lines quarantine.copies quarantine.search_forward
        greylist.records.forgetting config.pages.keys config.pages.log config.pages.at config.pages.diff""",
    "workers": """check propose query changes.watch leaders.watch objects.read objects.watch config.schema config.values
        config.problem config.local.set config.local.delete maillog.write quarantine.new_id
        quarantine.hold quarantine.upload
        config.updates quarantine.capture greylist.check_many greylist.count_undecided maillog.count_dropped""",
    "": """members.invite members.remove members.replace members.move members.set_role members.rename
        members.confirm_clock members.rename_product backup backups.schedule backups.cancel tokens.list tokens.revoke
        certs.rotate certs.abort certs.wait certs.verify certs.export teardown.plan teardown.progress destroy bury
        teardown.destroy_this_host web.token web.revoke quarantine.export quarantine.release_alone quarantine.census
        members.is_following members.log members.enable_feature overview wait_ready events maillog.flush
        maillog.status inventory""",
}
"""The calls, by the groups that may make them. The control socket has all."""
