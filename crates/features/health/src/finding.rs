//! Findings and their texts. The names of kinds and remedies are part of the JSON output.

use cluster::state::{Cause, MemberState, Reason};
use serde::Serialize;

use crate::remedy::{choices, is_conflict};
use crate::{Advice, Id, Installation, Member};

/// The effect of a finding on the cluster's health. The most severe sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster cannot write, cannot be inspected, or conflicts with another.
    Critical,
    /// The cluster is degraded.
    Warning,
    /// No effect.
    Advice,
}

macro_rules! templates {
    ($(#[$doc:meta])* $name:ident: $($variant:ident => $text:literal,)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum $name {
            $(#[doc = $text] $variant,)*
        }

        impl $name {
            /// Each variant with its English text. `{0}` is the first of [`Finding::values`].
            pub const TEMPLATES: &[($name, &str)] = &[$(($name::$variant, $text),)*];
        }
    };
}

templates! {
    /// The problem that a finding describes.
    Kind:
    Unreachable => "Cannot reach {0}: {1}",
    NoLocalMember => "Cannot reach {0}: {1}. This host has no member: it has no data, and its \
        configuration names no cluster.",
    V2Proxy => "{0} is a v2 proxy, which does not serve the v3 API.",
    AccessDenied => "{0} denied access: {1}",
    LoginUnavailable => "Logging in timed out, so the member list is unknown.",
    MembersUnknown => "{0} did not return the member list.",
    DifferentClusters => "{0} belongs to another cluster ({1}).",
    LimitedReport => "Some backup, network, certificate and option checks were skipped, so the \
        failure tolerance may be lower.",
    NoQuorum => "No quorum: {0} of {1} voting members reachable, {2} required.",
    NoLeader => "The cluster has no leader.",
    NospaceAlarm => "The NOSPACE alarm is active, so new data is rejected.",
    DiskAlarm => "The NOSPACE alarm is active because no quorum has enough disk space, so new data \
        is rejected.",
    CorruptAlarm => "The CORRUPT alarm is active, so writes are rejected.",
    MemberUnreachable => "{0} is unreachable.",
    NewerCluster => "Cluster {1} at {0} was recovered or restored from this cluster's data. \
        It is at revision {2}, and this cluster at {3}.",
    OlderCluster => "This cluster was recovered or restored from cluster {1}, which still \
        runs at {0}. That one is at revision {2}, and this one at {3}.",
    RivalCluster => "Cluster {1} at {0} has the same origin or ID as this one, but a \
        separate lineage. It is at revision {2}, and this cluster at {3}.",
    SeparateCluster => "{0} is a separate cluster of one member, although --initial-cluster lists \
        several. Its data directory was created or restored without that list.",
    UntrustedCluster => "The replaced cluster seems to run at {0}, with a CA that this one \
        does not trust. It cannot learn of the recovery, and may accept writes.",
    UntrustedMember => "The process at {0}, which is a member's address, has a CA that this \
        cluster does not trust.",
    CaRetired => "The cluster at {0} has rotated its CAs without the members shown here, and \
        rejects them. It was recovered, or they run from old machine images.",
    AddressTaken => "The unrelated cluster {1} runs at {0}, which is a member's address.",
    AddedAsNew => "The added member at {0} first started with the cluster state \"new\", so it \
        waits for a cluster of its own, and cannot join.",
    TokenDiffers => "The member at {0} was created with another --initial-cluster-token than the \
        one at {1}, so they cannot form one cluster.",
    DuplicateMember => "A second process of a member runs at {0}.",
    MemberWaiting => "{0} does not serve clients yet: {1}",
    MemberFenced => "{0} refuses to start: {1}",
    MemberStopped => "{0} has stopped: {1}",
    MemberWithdrawn => "{0} withholds some services: {1}",
    PeerUrlOutdated => "The cluster lists {0} at {1}, but it has moved to {2}.",
    PeerUrlUnreachable => "{0} is running, but another member cannot reach it at {1}.",
    DiskStalled => "The disk of {0} is stalled, so it acknowledges no writes.",
    MemberNotice => "{0} reports: {1}",
    MemberUnstarted => "{0} was added but has not started.",
    MemberIsolated => "{0} is running but has no leader.",
    ClientUrlUnreachable => "{0} is running, but a client URL that it advertises is unreachable from here.",
    ReadsFailing => "{0} did not serve a linearizable read in time.",
    Lagging => "{0} is {1} log entries behind.",
    Learner => "{0} is a learner and does not vote.",
    EvenVoters => "{0} voting members tolerate no more failures than {1}.",
    NoWitness => "With a witness, either of the two members could fail.",
    OnlyOneCopy => "New writes have only one copy: {0} is running alone with the witness.",
    WitnessNotReady => "{0} is not ready to continue alone yet.",
    WitnessUnreachable => "{0} reports the witness unreachable: {1}",
    WitnessMissing => "The witness record is missing, according to {0}.",
    WitnessCorrupt => "The witness record is corrupt, according to {0}.",
    WitnessForeign => "The witness record belongs to another cluster, according to {0}.",
    WitnessRetired => "The witness record is retired, according to {0}.",
    WitnessRecordRolledBack => "The witness record was rolled back, according to {0}.",
    WitnessDiskRolledBack => "A disk was rolled back: {0} lacks data that it wrote alone.",
    WitnessOutOfSync => "{0} may have missed writes, so it cannot take over.",
    WitnessColdStart => "{0} restarted alone, and cannot verify that its data is current.",
    Quarantined => "{0} is quarantined because its data differs from the majority's.",
    DataDisputed => "{0} and a peer have different data, and neither has a majority.",
    FilesCorrupt => "{0} has found corrupt files.",
    FilesRepaired => "{0} has repaired corrupt files from its peers.",
    DiskFull => "The disk of {0} is full.",
    QuotaNearlyFull => "{0} uses {1}% of its storage quota.",
    MemoryExhausted => "{0} is low on memory and rejects puts.",
    MemoryHigh => "{0} uses {1}% of its memory limit.",
    MemoryShared => "{0} uses {1} MiB, and other processes or files on tmpfs use {2} MiB of its \
        memory limit of {3} MiB.",
    MemoryLimitLower => "{0} has a memory limit of {1} MiB, and another member has {2} MiB.",
    SlowDisk => "Disk syncs on {0} take {1} ms on average.",
    SlowNetwork => "Round trips from {0} to its peers take {1} ms on average.",
    CertificateExpired => "A certificate of {0} has expired.",
    CertificateExpiring => "A certificate of {0} expires within {1} day(s).",
    WitnessCertificateExpired => "The certificate with which {0} connects to the witness has \
        expired.",
    WitnessCertificateExpiring => "The certificate with which {0} connects to the witness expires \
        within {1} day(s).",
    BorrowedCertificateExpiring => "A client is connected with a member's own certificate, which \
        expires soon.",
    RotationUnfinished => "A CA rotation is unfinished, so the old CAs are still trusted.",
    RotationWaiting => "A CA rotation is unfinished, and {0} has a certificate of the old CA.",
    RotationExposed => "A member was removed during the unfinished CA rotation, and may have the \
        new keys.",
    ClientCertificateExpired => "The client certificate of {0} has expired.",
    ClientCertificateExpiring => "The client certificate of {0} expires within {1} day(s).",
    AuthenticationDisabled => "Anyone who can reach the client port can read and change all data.",
    CompactionDisabled => "Automatic compaction is disabled, so the v3 key history grows until it \
        fills the quota.",
    BackupsDisabled => "Backups are disabled.",
    BackupsInconsistent => "{0} has different backup settings: {1}.",
    ReplicaBackupsDiffer => "The read replica {0} lacks the cluster's backup settings, which a \
        recovery from it needs: {1}.",
    ReleaseTooOld => "{0} runs {1}, which is too old for a rolling upgrade to this release.",
    SettingsDiffer => "{0} has different settings: {1}.",
    BackupsGap => "The backups have a gap: no point between {1} and {2} can be restored.",
    BackupsFailing => "Backups are failing on {0}: {1}",
    BackupsConflict => "{0} has found a conflicting timeline in the backup repository.",
    DataLost => "{0} reports that the cluster has started over with empty or older data. \
        Backup timeline {1} has the missing writes, up to revision {2}.",
    BackupsBehind => "Backups from {0} are {1} seconds behind.",
    BackupsCorrupt => "{0} has found corruption in the backups: {1}",
}

templates! {
    /// The recommended action.
    Remedy:
    CheckConnection => "Check that the member is running, and check --endpoints (http or https) \
        and the TLS flags. On a host that was set up with \"quorate init\" or \"join\", use sudo.",
    CheckReachability => "Check --endpoints and the firewall. After a restart, etcd does not \
        respond until a majority of its members is running.",
    NameCluster => "Pass a member's URL in --endpoints. To set up this host, see docs/deploy/install.md.",
    BypassProxy => "Pass a member's URL in --endpoints. Through the proxy, only v2 commands work, \
        such as \"etcdctl cluster-health\".",
    TrustCa => "Pass the CA certificate that signed the member's certificate with --cacert.",
    StartFounders => "Start the missing members with the same --initial-cluster. If they are \
        running, check the firewall for the peer port, and run \"quorate check-config\" there.",
    JoinOneCluster => "Choose the cluster whose data you want to use, and stop all members \
        outside it. Then run these commands on each stopped member in turn. Its writes are lost, \
        except for a copy in aside.N. Without etcd.service, add the member's flags or file, and \
        start it afterwards.",
    RestrictAccess => "Unless a firewall limits access, require client certificates or enable \
        authentication: see docs/operate/security.md.",
    EnableCompaction => "Set ETCD_AUTO_COMPACTION_RETENTION=1h on every member, unless a client \
        compacts the history, as Kubernetes does.",
    EnableCompactionInFile => "Add \"auto-compaction-retention: 1h\" to the YAML configuration \
        file of every member, unless a client compacts the history, as Kubernetes does.",
    CheckEndpoints => "Correct --endpoints, here and in your clients. After a recovery, \
        rejoin the old members instead: see docs/repair/disaster-recovery.md.",
    CheckCredentials => "Pass valid credentials with --user, or --cert and --key. Some etcd \
        releases require the root role.",
    CheckQuorum => "Writes and logins need a quorum. Start any stopped members and check the \
        network. If a majority is permanently lost, run quorate recover on a surviving member.",
    AskVoter => "Add a voting member to --endpoints.",
    EnableConsole => "They need the console API. Run this command on a member's host against \
        127.0.0.1, use TLS, or set --console=on.",
    Recover => "Bring the unreachable members back if you can. Only if they are permanently \
        lost, run this on the host of {3}, which has the latest data among the reachable members. It \
        shows what may be lost, and asks for confirmation. Unless the member runs as etcd.service, \
        stop it first, and add its flags or file unless the command names them. See \
        docs/repair/disaster-recovery.md.",
    RecoverMoved => "If the members have new addresses, they cannot find each other. Give \
        them their listed addresses again, or pass all new ones to \"quorate status --endpoints URLS\". \
        Among the members reached so far, {3} has the latest data. Unless it is a copy, stop the \
        others and recover on its host.",
    RestoreBackup => "Bring the unreachable members back if you can. If they are permanently \
        lost, restore a backup: see docs/repair/disaster-recovery.md.",
    JoinNewer => "Keep the data of cluster {1}. If it replaces this cluster, point the clients \
        at it, and stop and rejoin the members of this one: see docs/repair/disaster-recovery.md. If it \
        is a drill, give it addresses that no member or client uses.",
    CompareClusters => "Each may have writes that the other lacks, so stop the clients and \
        choose one. If it has no quorum even after the other has stopped, recover it. To keep \
        this cluster, as after a mistaken restore or empty start on the other side, stop all \
        members of the one at {0}. Then run this on each of them, with its options. Their writes \
        are lost, except for a copy in aside.N.",
    KeepOtherCluster => "To keep the cluster at {0} instead, stop all members of this one, \
        and run this on each. Their writes are lost, except for a copy in aside.N.",
    ReplaceKeys => "Stop the members that have the old CA, or block them in the firewall. To \
        add one again, run \"quorate token create\" on a member that has the new CA, then this on \
        the old host. Writes that only the old members have are lost, except for a copy in \
        aside.N.",
    ReissueAndRejoin => "Stop the members that have the old CA. To add one again, give it new \
        certificates, and run this with its options. Its writes are lost, except for a copy in \
        aside.N.",
    FreeAddress => "Give that cluster other addresses and start the member, or replace the \
        member. Do not change the data at that address.",
    StartAsExisting => "It has no data yet. On its host, stop it, empty its data directory and any \
        WAL directory, set ETCD_INITIAL_CLUSTER_STATE=existing, and start it.",
    AlignToken => "Give all members the same --initial-cluster-token (ETCD_INITIAL_CLUSTER_TOKEN): \
        that of the members that serve, if any do. It applies only to an empty data directory. So \
        stop each waiting member that first had another token, move its data directory and any WAL \
        directory away, and start it. If it was restored from a snapshot, repeat the restore with \
        the right token before you start it.",
    StartAddedFirst => "Let the added member join first.",
    StopCopy => "Stop that process: it runs on a copy of the data directory.",
    ResolveConflictFirst => "Resolve the conflict with the other cluster first.",
    AwaitStart => "It continues by itself when the cause is gone. Its log has the details.",
    AwaitQuorum => "It continues by itself when the cause is gone. Start any stopped members. \
        Only if a majority is permanently lost, run \"quorate recover\" on a member that has \
        data.",
    UpdatePeerUrl => "Update the member list. Until then, it does not count toward the failure \
        tolerance.",
    FreePeerUrl => "Check whether {0} has another member's volume. Otherwise start member {3} at \
        its new address, or remove it if it is lost: its listed address prevents the update. Then \
        run \"quorate status\" again.",
    RestoreAddress => "Start any stopped members, or give {0} its listed address again. \
        Updating the member list needs a quorum.",
    CheckPeerUrl => "Check the firewall, the certificates and its --listen-peer-urls. Until \
        then, it does not count toward the failure tolerance.",
    CheckClock => "A certificate was rejected. Check the clocks of both hosts, then the \
        certificates and the TLS flags.",
    RestartOrReplace => "Check the network, or restart {0} on its own host; without its data, \
        it rejoins by itself. If its address has changed, run \"quorate join --move --address \
        ADDRESS\" there. If the machine or its keys are lost, run \"quorate token create\" on a \
        member, and \"quorate join TOKEN --replace {0}\" on the new machine. Add --dir where a \
        member uses it.",
    RestartOrEmpty => "Check the network, or restart {0}. If its disk is lost, start it with \
        an empty one: it rejoins by itself.",
    RecoverPod => "Bring the unreachable pods back if you can. Only if their volumes are lost, \
        preview the recovery of {3}, which has the latest data, and continue as in docs/deploy/helm.md.",
    ScalePods => "Set an odd replicaCount: see docs/deploy/helm.md.",
    ConfigurePodBackups => "Set backup.url or backup.existingClaim, and let the rollout finish: see \
        docs/deploy/helm.md.",
    GrowVolume => "Grow its volume, or delete old data with \"quorate clean\": see docs/deploy/helm.md. The \
        member resumes automatically.",
    SeparateRepository => "Uploads do not resume by themselves. Give each cluster its own \
        ETCD_BACKUP_URL, unless a recovery has replaced this one: then stop its members.",
    SeeLog => "The member's log has the details.",
    RestoreQuorumFirst => "Restore the quorum first.",
    CheckPeerNetwork => "An election takes a few seconds. If this persists, check the network and \
        the certificates between the peer URLs.",
    ConfirmNewMember => "{0} has never taken part, and votes only after the others confirm that it \
        has not lost any data. Start the unreachable members. If they are permanently lost, stop {0}, \
        and run \"quorate status\" again for the steps of a recovery.",
    ConfirmFirstStart => "The reachable members have never seen {0} take part, and it votes only \
        after the others confirm that it has not lost any data. Start the unreachable members. If you \
        cannot, and {0} has never run in this cluster, confirm that with this command on its host. Do \
        not run it if the data of {0} was ever deleted or replaced since it was added: the cluster \
        could lose acknowledged writes.",
    CheckClientUrl => "Check that it responds on its own host, then check the firewall and its \
        --advertise-client-urls.",
    Restart => "Check the network, or restart {0} on its own host.",
    RestartOrRejoin => "Check the network, or restart {0} on its own host. If it has lost its \
        data, run \"quorate rejoin\" there first.",
    Start => "Start it with the settings that \"member add\" printed, including \
        ETCD_INITIAL_CLUSTER_STATE=existing.",
    StartOrRemove => "Start it with the settings that \"member add\" printed, or remove it. If \
        it has run before, this cluster was founded anew, and it may have the only copy of the old data.",
    Promote => "Promote it if it should count toward the quorum.",
    RemoveWitnessThenPromote => "To make it a third voter, run \"quorate witness remove\", then \
        promote it.",
    AddMember => "Add a member to get an odd number: see docs/operate/clusters.md.",
    AddWitness => "If you have no third machine, run \"quorate witness add URL\": see \
        docs/deploy/witness.md.",
    RestoreSecondCopy => "Bring the other member back, or replace it. \
        Until it has caught up, losing the disk of {0} loses these writes.",
    AddSecondVoter => "Add a second member as a learner and promote it. To stay with one member, \
        run \"quorate witness remove\".",
    CheckWitnessStore => "Check the store, the network and --witness-credentials-file. Until \
        then, this member cannot take over or restart alone.",
    ReplaceWitness => "With all members running, run \"quorate witness remove\", then \"quorate \
        witness add URL\". Never restore or share the record.",
    StartPartnerThenReplace => "Start the other member, then remove the witness and add it again. \
        If that member is permanently lost, run \"quorate recover\" on {2}.",
    StartPartner => "Start or reconnect the other member, which may still be serving. Only if it \
        is permanently lost, run \"quorate recover\" on {2}: it shows what is lost.",
    AllowColdStart => "Start the other member. Or, if neither this disk nor the witness record \
        was restored from a copy, restart {0} with --witness-cold-start \
        (ETCD_WITNESS_COLD_START=true), and remove the option afterwards. The last resort is \
        \"quorate recover\".",
    RestoreLatestDisk => "Stop {0} and put its latest data directory back. If that is lost, stop \
        both members, and run \"quorate recover\" on the one whose dry run shows the longer log.",
    RejoinRecovered => "If the other member was recovered, stop {0} and run \"quorate rejoin \
        --set-aside\" there. Otherwise start the other member.",
    CheckForRecovery => "If \"quorate recover\" has run on any member, this is the replaced \
        cluster: stop its members, and run \"quorate rejoin --set-aside\" on them. Otherwise remove \
        the witness and add it again.",
    Rejoin => "Replace its data with the cluster's, on its own host. Writes that only it has \
        are lost, except for a copy in aside.N. If you start it manually, stop it first, and add its \
        flags or file unless the command names them. If too few members are left for a quorum, first \
        run \"quorate recover\" on a surviving member.",
    CompareThenRejoin => "Compare the members' hashes: see docs/repair/corruption.md. Only if this \
        one differs from the majority, replace its data. The old data stays in aside.N.",
    RemoveFence => "If instead you have replaced the other members' cluster on purpose, stop \
        all its members, and remove the fence.",
    RestoreData => "If no other member has the data, restore from a snapshot or a backup: \
        see docs/repair/disaster-recovery.md. Without one, \"quorate verify DIR --salvage FILE\" saves the \
        intact keys.",
    PutDataBack => "If the directory still exists, put it back and start the member. \
        Otherwise it must rejoin.",
    OverrideRestore => "If that restore was a mistake, keep this member's data: stop the \
        restored members, or end the wait on its host.",
    KeepMemberData => "To keep this member's data, stop the members of the other cluster, \
        put back any data directories that they have lost, and start this cluster's members. Only \
        if that leaves no quorum, recover from this member.",
    RestoreAll => "To restore the cluster, stop and restore all members, and then start \
        them.",
    DiscardMemberData => "To keep the other cluster's data instead, stop this member and replace \
        its data. Writes that only it has are lost, except for a copy in aside.N.",
    RetireCopy => "Keep this copy stopped. To inspect it, start it with --force-new-cluster \
        and without --backup-url. To move the member here, stop the original first, and update its \
        peer URLs.",
    ReplaceCopy => "If the copy has overwritten the data of {0}, replace it with the cluster's \
        data instead. The copy stays in aside.N.",
    AddAgain => "Keep it stopped, unless it should be a member again. Its old data then \
        stays in aside.N.",
    JoinWithToken => "Keep it stopped, unless it should be a member again. That needs a \
        token from \"quorate token create\" on a member. Its old data then stays in aside.N.",
    StartPeersOrRecover => "Check that its disk is mounted, and start the other members. \
        Only if they are permanently lost, recover: on a member that has data, or here from the \
        backups.",
    StartAnew => "If the members run elsewhere, list them in --initial-cluster. For a new \
        cluster, empty all data directories and restart.",
    DeleteClaims => "If you have scaled down, restore the previous replica count. For a new \
        cluster, delete all claims and the StatefulSet, and run helm upgrade.",
    DeleteOldData => "Move the aside.N directories elsewhere, or delete them if you no \
        longer need their data.",
    RecoverManually => "Check the backup repository and its keys. A manual recovery has more \
        options.",
    FinishRecovery => "Run the recovery again to finish it.",
    RepairDisk => "Free space, or repair the disk. The member resumes automatically.",
    FixAndRestart => "Correct the cause that the message names, and start the member.",
    StartAgain => "Start the member when it should serve again.",
    RestoreTimeline => "If a volume was not mounted, stop the members and mount it. \
        Otherwise return to that timeline on the host of {3}: writes since the restart are lost, \
        except for a copy in aside.N. If you start that member manually, stop it first, and add its \
        flags or file unless the command names them. If the loss was intended, move the timeline's \
        directory out of the repository.",
    ResolveDispute => "Start all members so that a majority can decide: see docs/repair/corruption.md.",
    ReplaceAndDisarm => "Compare the hashes and replace the member that differs \
        (docs/repair/corruption.md). Only then disarm the alarm.",
    ReclaimSpace => "Raise --quota-backend-bytes, or delete unused keys and reclaim the space. \
        Compaction discards the key history, so first find the cause with \"quorate top\".",
    ReclaimDisk => "Free or add disk space, or delete unused keys and compact. Compaction discards \
        the key history, so first find the cause with \"quorate top\".",
    LiftDiskLimit => "Remove the limit of the file system that a member reports. Writes resume \
        automatically.",
    ReclaimMemory => "Give it more memory, or delete unused keys and compact. Compaction discards \
        the key history. If puts still fail, put one small key and compact again.",
    RestartForMemory => "It uses far more than its data needs. Give it more memory. If you have \
        deleted keys and compacted, restart it to return their memory, one member at a time.",
    SeparateMemory => "Raise the limit of its cgroup, or move the other processes and files out of it.",
    AlignMemoryLimits => "Give all members the same limit. Only the member that receives a write \
        checks its memory, so one with a lower limit can be killed.",
    FreeDisk => "Free space on its data volume. The member resumes automatically.",
    CheckLoad => "If this persists, check its disk, CPU load and network.",
    CheckDisk => "Repair is automatic while a peer has an intact copy. Check the disk, and \
        replace it if this recurs.",
    UpgradeToLastRelease => "First upgrade every member to {2}: see docs/operate/upgrading.md.",
    UpgradeDisk => "Use a faster or dedicated disk.",
    TuneTimeouts => "Check the network, or raise --heartbeat-interval and --election-timeout.",
    RenewCertificate => "Replace the certificate files. The member reloads them without a \
        restart.",
    CheckRenewal => "Automatic renewal is failing. Check the member's log, disk and clock.",
    DeployClientCertificate => "It was renewed, but may still be in use. Deploy the new files, and \
        restart or reload each client. \"quorate cert list\" has the details.",
    IssueClientCertificate => "Unless it reloads its files, as Quorate's commands do, give it a \
        certificate from \"quorate cert issue\".",
    FinishRotation => "Give clients that use a password the ca.crt of a renewed client, then finish the rotation.",
    RotateAgain => "Create new CAs again, then renew the clients.",
    RenewClientCertificate => "Renew it and deploy the new files, or revoke it if it is unused.",
    ConfigureBackups => "Set the same ETCD_BACKUP_URL on every member: see docs/operate/backup.md.",
    ConfigureBackupsInFile => "Add the same \"backup-url\" to the YAML configuration file of every \
        member: see docs/operate/backup.md.",
    AlignSettingsInFile => "Unless you are changing these options on every member, set them in the \
        YAML configuration file of {0}, and restart it. docs/reference/configuration.md has their keys: {2}",
    AlignSettings => "Unless you are changing these options on every member, restart {0} with: {2}",
    AlignReplicaBackups => "Give {0} access to the repository, including any credentials. Add these \
        settings to its configuration file, one per line, and restart it: {2}",
    PreventGaps => "Later points are restorable from the next full backup, which is automatic. \
        To outlast longer outages, raise --backup-max-wal-bytes and keep disk space free.",
    ResumeBackups => "Correct the setting and restart {0}. Uploads then resume from the WAL.",
    CheckRepository => "Check that the member can write to the backup repository. Uploads resume \
        automatically, but a changed option needs a restart.",
    VerifyBackups => "The leader takes a new full backup. Check the repository's storage, then \
        verify the backups.",
}

/// A problem and its remedy. The texts contain members' names and errors, unescaped.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub kind: Kind,
    pub member: Option<Id>,
    pub message: String,
    pub remedy: Remedy,
    pub advice: String,
    /// Shell commands that apply the remedy. They lack connection flags: see [`Remedy::tool`].
    pub commands: Vec<String>,
    /// The other choice, if only the operator can know which one is right.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternative: Option<Box<Advice>>,
    /// The reason that the member itself gives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// The values in `message` and `advice`, for translations.
    pub values: Vec<String>,
    /// The prefixes at the end of a quota finding's message.
    #[serde(rename = "largestPrefixes", skip_serializing_if = "Vec::is_empty")]
    pub largest_prefixes: Vec<String>,
}

/// The program that a remedy's commands use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Etcdctl,
    /// `quorate cert`.
    Cert,
    /// One that needs no connection flags.
    Other,
}

impl Remedy {
    pub fn tool(self) -> Tool {
        use Remedy::*;
        match self {
            UpdatePeerUrl | StartOrRemove | Promote | ReplaceAndDisarm | ReclaimSpace
            | ReclaimDisk | ReclaimMemory => Tool::Etcdctl,
            RenewClientCertificate | RotateAgain | FinishRotation => Tool::Cert,
            _ => Tool::Other,
        }
    }

    pub(crate) fn text(self, values: &[String]) -> String {
        expand(Remedy::TEMPLATES[self as usize].1, values)
    }
}

impl Kind {
    pub fn is_about_quota(self) -> bool {
        matches!(
            self,
            Kind::NospaceAlarm | Kind::DiskAlarm | Kind::QuotaNearlyFull
        )
    }
}

impl Finding {
    /// The finding of the kind [`Kind::SeparateCluster`], for the log and `check-config`.
    pub fn separate_cluster(name: &str, installation: &Installation) -> Finding {
        let remedy = Remedy::JoinOneCluster;
        Finding {
            commands: installation.commands(remedy, &[]),
            ..Finding::new(
                (Severity::Warning, Kind::SeparateCluster, remedy),
                None,
                &[&name],
            )
        }
    }

    /// The finding of the kind [`Kind::AddedAsNew`], about the member at `url`.
    pub fn added_as_new(url: &str) -> Finding {
        let rule = (Severity::Warning, Kind::AddedAsNew, Remedy::StartAsExisting);
        Finding::new(rule, None, &[&url])
    }

    /// The finding of the kind [`Kind::TokenDiffers`], about the waiting member at `url`.
    pub fn token_differs(url: &str, other_url: &str) -> Finding {
        let rule = (Severity::Warning, Kind::TokenDiffers, Remedy::AlignToken);
        Finding::new(rule, None, &[&url, &other_url])
    }

    /// The finding about a member that says why it does not serve.
    pub(crate) fn of_cause(
        severity: Severity,
        state: Option<MemberState>,
        cause: &Cause,
        installation: &Installation,
    ) -> Finding {
        let is_fence = choices(cause.reason).1 == Some(Remedy::RemoveFence)
            || cause.reason == Reason::Diverged;
        let kind = match state {
            Some(MemberState::Stopped(_)) if is_fence => Kind::MemberFenced,
            Some(MemberState::Stopped(_)) => Kind::MemberStopped,
            Some(MemberState::Withdrawn(_)) => Kind::MemberWithdrawn,
            _ => Kind::MemberWaiting,
        };
        let severity = if is_conflict(cause.reason) {
            Severity::Critical
        } else {
            severity
        };

        let advice = crate::remedy(cause, installation);
        Finding {
            commands: advice.commands,
            alternative: advice.alternative,
            reason: Some(cause.reason),
            ..Finding::new(
                (severity, kind, advice.remedy),
                None,
                &[&installation.name, &cause.detail],
            )
        }
    }

    /// Postpones a rejoin, which would fail now.
    pub(crate) fn without_quorum(mut self) -> Finding {
        if self.remedy == Remedy::Rejoin {
            self.remedy = Remedy::RestoreQuorumFirst;
            self.advice = self.remedy.text(&self.values);
            self.commands.clear();
        }
        self
    }

    /// Adds the largest prefixes to a quota finding.
    pub(crate) fn naming(mut self, largest: &[String]) -> Finding {
        if self.kind.is_about_quota() && !largest.is_empty() {
            let list = largest.join(", ");
            self.message += &format!(" Largest prefixes, including history: {list}.");
            self.largest_prefixes = largest.to_vec();
        }
        self
    }

    /// Whether two histories may each have writes that the other lacks.
    pub fn is_split_brain(&self) -> bool {
        use Kind::{CaRetired, NewerCluster, OlderCluster, RivalCluster, UntrustedCluster};
        let is_other_cluster = matches!(
            self.kind,
            NewerCluster | OlderCluster | RivalCluster | UntrustedCluster | CaRetired
        );
        self.severity == Severity::Critical
            && (is_other_cluster || self.reason.is_some_and(is_conflict))
    }

    pub(crate) fn new(
        (severity, kind, remedy): (Severity, Kind, Remedy),
        member: Option<&Member>,
        values: &[&dyn ToString],
    ) -> Finding {
        let values = values.iter().map(|value| value.to_string());
        let values: Vec<_> = member
            .map(Member::label)
            .into_iter()
            .chain(values)
            .collect();
        Finding {
            severity,
            kind,
            member: member.map(|member| member.id),
            message: expand(Kind::TEMPLATES[kind as usize].1, &values),
            remedy,
            advice: remedy.text(&values),
            alternative: None,
            reason: None,
            commands: Vec::new(),
            values,
            largest_prefixes: Vec::new(),
        }
    }
}

/// Expands in one pass, so that a value may itself contain `{1}`.
fn expand(template: &str, values: &[String]) -> String {
    let parts = template.split(['{', '}']);
    parts
        .map(|part| part.parse().map_or(part, |index: usize| &values[index]))
        .collect()
}

/// Quotes text as one word of a POSIX shell.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Joins words into a command line of a POSIX shell.
pub fn shell_join(words: &[String]) -> String {
    Vec::from_iter(words.iter().map(|word| shell_quote(word))).join(" ")
}
