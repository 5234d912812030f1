//! Fixed steps into situations that random ones rarely reach. A change to the product gives a seed
//! other steps, but leaves these as they are. The seed still decides the spans and the delays.

use std::{sync::Arc, time::Duration};

use skein_catalog::{
    deletions::{Action, Deletion, Receipt},
    manifest::{IndexSegment, manifest_path},
    restore_lock::{self, Journal},
    segment::segment_path,
};
use skein_compact::restore::Undo;
use skein_proto::otlp::trace::v1::span::Link;
use skein_spans::BlockId;

use crate::{
    Situation,
    checks::Questions,
    corruption::Target,
    erasing::Erasure,
    mishaps::GRACE_SECONDS,
    model::{Policy, SMALL_PATCH_SPANS, Span, Tenant, Trace},
    restores::Recovery,
    spans::{has_text, otlp_span},
    steps::{Nanos, Step},
    store::Refusal,
    time::{DAY, HOUR, MINUTE, SECOND},
    traffic::{Late, Traffic},
    world::Simulation,
};

const KEEPING_ERRORS: Policy =
    Policy { retention: 2 * DAY, errors: Some(20 * DAY), sample: None, max_bytes: 0 };

/// A fixed sequence of steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// The clock jumps past the retention of indexed spans.
    ClockJump,
    /// The list of kept traces is corrupt when their block is due for downsampling.
    CorruptKeptList,
    /// A restore brings back a block from before its trace was kept for a shorter time.
    RestoredBlockOfShortenedKeep,
    /// A patch loses its meta while the manifest still calls it unpublished.
    LostMetaOfNewPatch,
    /// The manifest is lost when all downsampled spans are in a patch of late spans.
    LostManifestWithLatePatch,
    /// A restore dies at each of the writes after its commit, or after a refused commit.
    KilledRestore,
    /// Sampled and dropped traces get late errors, and are downsampled again.
    LateErrorsAfterSampling,
    /// A trigger stays because retention fails, and is written again after the repair.
    RepeatedTrigger,
    /// A block without a meta appears just before the tenant's last block expires.
    AbandonedLastBlock,
    /// Like `AbandonedLastBlock`, but no reconciliation is due in between.
    UnseenAbandonedBlock,
    /// Like `AbandonedLastBlock`, but the last block expires unindexed.
    AbandonedBlockWithoutManifest,
    /// Wrong settings expire a day of which the rules had left only the counts.
    MistakeCostsOnlyCounts,
    /// Such counts are restored beside the files of a block that has expired rightly.
    MistakeJustAfterExpiry,
    /// Such counts are all that is left of the tenant. Then a longer retention replaces the rules.
    MistakeWithoutBlocks,
    /// Downsampled traces get late spans while a deletion is open, which is then cancelled.
    LateSpansBeforeCancellation,
    /// The block with such late spans also has a trace of a cancelled mask.
    LateSpansBesideCancelledMask,
    /// A value is erased that only hidden rows have, in a full block that is past all rules.
    HiddenRowsPastAllRules,
    /// The target of a link is erased after a repair or a downgrade has unlisted the call table.
    LinkInUnlistedCallTable,
    /// The target of a link is erased after its segment has expired.
    LinkToExpiredSegment,
    /// A second process with a short retention runs for some seconds.
    SecondProcess,
    /// A store is copied twice without deletions, with a deletion and a mask in between.
    MoveWithErasures,
    /// An open deletion is cancelled between the two copies.
    MoveWithCancellation,
    /// Like `MoveWithCancellation`, but the request is a mask, and the first copy has its blocks.
    MoveWithCancelledMask,
    /// The first copy has a downsampled block that expires. Then a late span of its trace is masked.
    MoveWithBlockThatExpiredBeforeMask,
    /// The first copy has a downsampled block. Two of its traces get late spans, and one of them is masked.
    MoveWithLateSpanBesideMask,
    /// An old copy overwrites the store, including its manifest, after a deletion.
    OldCopyOverStore,
    /// The blocks and the catalog return to their state before an erasure.
    ExactRollback,
    /// A lifecycle rule deletes a day's blocks together with their segment.
    ExpiredObjects,
    /// A lifecycle rule archives a day's blocks and their segment.
    ArchivedObjects,
    /// The data of a new block is unreadable. The others must be indexed.
    UnreadableBlock,
    /// A user is deleted by query while a deletion or a reduced retention can still be undone.
    DeletionsDuringUndo,
    /// A deletion begins before a restore brings back the counts of a downsampled day, and is then cancelled.
    CancellationAfterRestore,
    /// The process starts with a clock that is past the retention of all blocks.
    StartWithWrongClock,
    /// Spans arrive at each moment of the last steps of their deletion, and after it and a mask have ended.
    ResendsDuringAndAfterErasure,
    /// An undone mask cuts a segment that has a full block and the patch of a downsampled trace.
    MaskUndoneBesideWeights,
    /// A trace grows until it fits no patch. It is downsampled, and then masked.
    GrowingTrace,
    /// A move brings back a block that was copied before it had its meta, and was erased from since.
    MoveWithUnfinishedBlock,
    /// A corrupt segment becomes unreadable before the scheduler has replaced it.
    CorruptSegmentTurnsUnreadable,
    /// An undone deletion returns as many spans as were sent after the backup and then downsampled.
    DeletionUndoneBesideLateSpans,
    /// Spans of an oversized trace are sent again after a mask has rewritten their first copies.
    ResendsToMaskedOversizedTrace,
    /// A corrupt segment hides rows whose copies have moved on to a later segment.
    CorruptSegmentBetweenCopies,
    /// Of a segment with downsampled blocks and no replica, only the list of blocks can be read.
    CorruptSegmentWithSoundList,
    /// Replicated segments are due for a merge while no replica can be written.
    MergeWithFailingReplicas,
    /// The rollback of a cancelled mask has committed, but cannot write its metas or its marks.
    UnfinishedRollbackOfMask,
    /// Segments cannot be replicated: first briefly, while the manifest is lost, and then for good.
    FailingReplicas,
    /// A patch of a downsampled trace is written and replaced while a deletion can be cancelled.
    ReplacedPatchBeforeCancellation,
    /// Like `ReplacedPatchBeforeCancellation`, but the request is a mask.
    ReplacedPatchBeforeCancelledMask,
    /// A grace period begins when an expired block is partly deleted. Then a user is erased by query.
    PartlyDeletedBlockInGracePeriod,
    /// The process restarts with an archived segment whose patch is listed as unpublished.
    ArchivedSegmentOfNewPatch,
    /// Like `ArchivedSegmentOfNewPatch`, but the meta of the patch was never written.
    ArchivedSegmentOfPatchWithoutMeta,
    /// Wrong settings expire a masked block before its mask ends. Then the block is restored.
    MaskEndsInGracePeriod,
    /// Like `MaskEndsInGracePeriod`, but the block cannot be marked for deletion until the mask has ended.
    MaskEndsBesideUnmarkedBlock,
    /// Like `MaskEndsInGracePeriod`, but the block is archived for a while.
    MaskEndsBesideArchivedBlock,
    /// The first block of an interrupted restore is downsampled before the restore is resumed.
    DownsampledBeforeResumedRestore,
    /// Downsampling, expiry and a deletion become due between an interrupted restore and its end.
    InterruptedRestore,
    /// Like `InterruptedRestore`, but nobody resumes it.
    AbandonedRestore,
    /// Downsampling becomes due while a request can be cancelled, also across a restart.
    DownsamplingDueBeforeCancellation,
    /// Requests follow each other so closely that one can always be cancelled.
    SeriesOfRequests,
}

impl Script {
    /// All scripts.
    pub const ALL: [Self; 58] = [
        Self::ClockJump,
        Self::CorruptKeptList,
        Self::RestoredBlockOfShortenedKeep,
        Self::LostMetaOfNewPatch,
        Self::LostManifestWithLatePatch,
        Self::KilledRestore,
        Self::LateErrorsAfterSampling,
        Self::RepeatedTrigger,
        Self::AbandonedLastBlock,
        Self::UnseenAbandonedBlock,
        Self::AbandonedBlockWithoutManifest,
        Self::MistakeCostsOnlyCounts,
        Self::MistakeJustAfterExpiry,
        Self::MistakeWithoutBlocks,
        Self::LateSpansBeforeCancellation,
        Self::LateSpansBesideCancelledMask,
        Self::HiddenRowsPastAllRules,
        Self::LinkInUnlistedCallTable,
        Self::LinkToExpiredSegment,
        Self::SecondProcess,
        Self::MoveWithErasures,
        Self::MoveWithCancellation,
        Self::MoveWithCancelledMask,
        Self::MoveWithBlockThatExpiredBeforeMask,
        Self::MoveWithLateSpanBesideMask,
        Self::OldCopyOverStore,
        Self::ExactRollback,
        Self::ExpiredObjects,
        Self::ArchivedObjects,
        Self::UnreadableBlock,
        Self::DeletionsDuringUndo,
        Self::CancellationAfterRestore,
        Self::StartWithWrongClock,
        Self::ResendsDuringAndAfterErasure,
        Self::MaskUndoneBesideWeights,
        Self::GrowingTrace,
        Self::MoveWithUnfinishedBlock,
        Self::CorruptSegmentTurnsUnreadable,
        Self::DeletionUndoneBesideLateSpans,
        Self::ResendsToMaskedOversizedTrace,
        Self::CorruptSegmentBetweenCopies,
        Self::CorruptSegmentWithSoundList,
        Self::MergeWithFailingReplicas,
        Self::UnfinishedRollbackOfMask,
        Self::FailingReplicas,
        Self::ReplacedPatchBeforeCancellation,
        Self::ReplacedPatchBeforeCancelledMask,
        Self::PartlyDeletedBlockInGracePeriod,
        Self::ArchivedSegmentOfNewPatch,
        Self::ArchivedSegmentOfPatchWithoutMeta,
        Self::MaskEndsInGracePeriod,
        Self::MaskEndsBesideUnmarkedBlock,
        Self::MaskEndsBesideArchivedBlock,
        Self::DownsampledBeforeResumedRestore,
        Self::InterruptedRestore,
        Self::AbandonedRestore,
        Self::DownsamplingDueBeforeCancellation,
        Self::SeriesOfRequests,
    ];

    pub(crate) fn play(self, world: &mut Simulation) {
        use Step::*;
        let send = Send(Traffic::Mixed);
        (world.merges, world.settings.block_spans) = (true, 100_000);
        world.settings.compaction.max_compaction_spans = 1_000_000;
        world.tenant_mut().policy = KEEPING_ERRORS;
        world.write_overrides();
        world.restart(0);
        let hours = |count| Pass(Nanos(count * HOUR));
        let erase =
            |is_mask, is_by_query| Erase(Erasure { is_mask, is_by_query, is_of_subject: false });
        let short = Policy { retention: HOUR, errors: None, ..KEEPING_ERRORS };
        match self {
            Self::SecondProcess => take(
                world,
                &[
                    send,
                    Index,
                    hours(9),
                    SecondProcess(short),
                    send,
                    Index,
                    hours(3),
                    hours(3),
                    UndoMistake,
                ],
            ),
            Self::DownsampledBeforeResumedRestore => {
                take(world, &[send, hours(8), SendLate(Late::Any), Index, BackUp, PassRetention]);
                take(world, &[ReplaceStore(Recovery::ResumedRestore), hours(2)]);
            }
            Self::InterruptedRestore => hold_by_restore(world, true),
            Self::AbandonedRestore => hold_by_restore(world, false),
            Self::DownsamplingDueBeforeCancellation => hold_by_requests(world, true),
            Self::SeriesOfRequests => hold_by_requests(world, false),
            Self::MoveWithErasures => {
                take(
                    world,
                    &[
                        send,
                        send,
                        Flush,
                        BeginMove,
                        send,
                        Index,
                        erase(false, true),
                        erase(true, true),
                    ],
                );
                take(world, &[hours(2); 3]);
                assert_eq!(world.tenant().erased.len(), 2);
                take(world, &[EndMove, hours(2), hours(2), hours(2)]);
                world.assert_erased_text_is_gone();
            }
            Self::MoveWithUnfinishedBlock => {
                for is_mask in [true, false] {
                    take(world, &[send, Flush, BeginMove]);
                    for path in world.objects().keys() {
                        if let Some(block) = path.strip_prefix("@catalog/new/") {
                            world.first_copy.remove(&format!("{block}/meta.json"));
                        }
                    }
                    take(world, &[send, Index]);
                    let first = world.tenant().traces.values().filter(|it| !it.is_erasing());
                    let copied = first.filter(|trace| trace.spans[0].sent + HOUR > world.now());
                    world.subject = copied.min_by_key(|it| it.spans[0].id).map(|it| it.id);
                    world.take(Erase(Erasure { is_mask, is_by_query: false, is_of_subject: true }));
                    take(world, &[hours(2), hours(2), send, Index, hours(2)]);
                    take(world, &[EndMove, Index, hours(2), hours(2), hours(2)]);
                    world.assert_erased_text_is_gone();
                }
                assert_eq!(world.tenant().erased.len(), 2);
            }
            Self::MoveWithCancellation | Self::MoveWithCancelledMask => take(
                world,
                &[
                    send,
                    Index,
                    erase(self == Self::MoveWithCancelledMask, false),
                    Pass(Nanos(MINUTE)),
                    BeginMove,
                    Cancel,
                    hours(3),
                    hours(3),
                    EndMove,
                    hours(3),
                    hours(3),
                ],
            ),
            Self::OldCopyOverStore => {
                take(
                    world,
                    &[
                        send,
                        Index,
                        hours(1),
                        BeginMove,
                        erase(false, true),
                        hours(2),
                        hours(2),
                        hours(2),
                    ],
                );
                assert_eq!(world.tenant().erased.len(), 1);
                let path = manifest_path(&world.tenant().id).to_string();
                world.bucket.set(&path, world.first_copy[&path].bytes.clone());
                take(world, &[EndMove, hours(2), hours(2), hours(2)]);
                world.assert_erased_text_is_gone();
            }
            Self::ExactRollback => {
                take(world, &[send, Index, hours(1), BeginMove, erase(false, true)]);
                take(world, &[hours(2); 3]);
                assert_eq!(world.tenant().erased.len(), 1);
                world.roll_back_blocks();
                take(world, &[hours(2); 3]);
                world.assert_erased_text_is_gone();
            }
            Self::ExpiredObjects => take(world, &[send, Index, hours(30), ExpireObjects]),
            Self::ArchivedObjects => take(world, &[send, Index, hours(30), ArchiveObjects]),
            Self::ArchivedSegmentOfNewPatch => archive_segment_of_patch(world, true),
            Self::ArchivedSegmentOfPatchWithoutMeta => archive_segment_of_patch(world, false),
            Self::MaskEndsInGracePeriod
            | Self::MaskEndsBesideUnmarkedBlock
            | Self::MaskEndsBesideArchivedBlock => end_mask_in_grace_period(world, self),
            Self::UnreadableBlock => {
                take(world, &[send, Flush]);
                let (path, data) =
                    world.objects().into_iter().find(|it| it.0.ends_with("data.parquet")).unwrap();
                world.bucket.state().refused.insert(data.tag, Refusal::ReadError);
                world.send(Traffic::Mixed);
                world.flush();
                world.request_indexing();
                assert_eq!(world.manifest().unwrap().totals().blocks, 1);
                assert_eq!(world.node().reader.catalog.unreadable().len(), 1);
                world.pass(30 * HOUR);
                assert!(world.objects().contains_key(&path));
                world.bucket.state().refused.clear();
                world.take(Index);
            }
            Self::CancellationAfterRestore => {
                take(
                    world,
                    &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index, PassRetention],
                );
                world.subject = world.any_trace(|_, trace| trace.has_error());
                let wrong = Policy { retention: HOUR, errors: None, ..KEEPING_ERRORS };
                let erasure = Erasure { is_mask: false, is_by_query: true, is_of_subject: true };
                take(world, &[Mistake(wrong), hours(3), Erase(erasure)]);
                // Without a replaced block, the request would be final as soon as the grace period ends.
                world.send_late_to(&Vec::from_iter(world.subject), false);
                world.take(Pass(Nanos(MINUTE)));
                take(world, &[UndoMistake, Pass(Nanos(MINUTE)), Cancel]);
                assert!(world.tenant().open.iter().all(|request| request.is_cancelled));
                world.take(hours(3));
            }
            Self::DeletionsDuringUndo => {
                take(
                    world,
                    &[
                        send,
                        send,
                        Index,
                        erase(false, false),
                        Pass(Nanos(MINUTE)),
                        EraseAgainAndCancel,
                        hours(3),
                        hours(3),
                    ],
                );
                take(
                    world,
                    &[
                        Mistake(short),
                        hours(3),
                        erase(false, true),
                        UndoMistake,
                        hours(3),
                        hours(3),
                    ],
                );
                assert_eq!(world.tenant().erased.len(), 2);
            }
            Self::StartWithWrongClock => {
                take(world, &[send, Index, hours(3)]);
                world.kill(0);
                world.time.set_skew(365 * DAY as i64);
                world.restart(0);
                (0..3).for_each(|_| world.pass(2 * HOUR));
                assert!(world.gauge(GRACE_SECONDS) > 0, "no alert");
                world.kill(0);
                world.time.set_skew(0);
                world.restart(0);
                world.mistake = Some(world.starts);
                world.take(UndoMistake);
            }
            Self::ResendsDuringAndAfterErasure => {
                take(world, &[send, send, send, Index, hours(1), erase(true, true)]);
                take(world, &[hours(2); 3]);
                world.take(erase(false, false));
                resend_until_erased(world);
                take(world, &[Resend, Kill(Nanos(0)), Resend, Index]);
                assert_eq!(world.tenant().erased.len(), 2);
                world.assert_erased_text_is_gone();
            }
            Self::GrowingTrace => {
                world.merges = false;
                world.write_overrides();
                world.settings.compaction.max_compaction_spans = SMALL_PATCH_SPANS;
                take(world, &[Grow; 7]);
                assert!(world.reached.contains_key(&Situation::LongRunningTrace));
                let mask = Erasure { is_mask: true, is_by_query: true, is_of_subject: true };
                take(world, &[PassRetention, Grow, Erase(mask), hours(3), hours(3), hours(3)]);
                assert_eq!(world.tenant().erased.len(), 1);
            }
            Self::ClockJump => {
                take(world, &[send, Index]);
                world.jump_clock(2 * HOUR);
                world.check();
            }
            Self::CorruptKeptList => {
                take(world, &[send, Keep, Corrupt(Target::Kept), PassRetention, Repair]);
            }
            Self::RestoredBlockOfShortenedKeep => {
                take(world, &[Send(Traffic::Errors), Send(Traffic::Errors), Index]);
                let (id, now) = (*world.tenant().traces.keys().next().unwrap(), world.now());
                world.change_kept(id, Some(now + 90 * DAY));
                world.take(PassRetention);
                world.change_kept(id, Some(now + 5 * DAY));
                let wrong = Policy { errors: None, ..KEEPING_ERRORS };
                take(world, &[Mistake(wrong), hours(3), UndoMistake, hours(30 * 24)]);
            }
            Self::MoveWithBlockThatExpiredBeforeMask => {
                take(world, &[Send(Traffic::Errors), Index, hours(19 * 24), BeginMove]);
                let id = *world.tenant().traces.keys().next().unwrap();
                world.take(hours(4 * 24));
                world.send_late_to(&[id], false);
                world.subject = Some(id);
                let mask = Erasure { is_mask: true, is_by_query: false, is_of_subject: true };
                take(world, &[Index, Erase(mask), hours(3), hours(3), hours(3)]);
                assert_eq!(world.tenant().erased.len(), 1);
                world.take(EndMove);
            }
            Self::MoveWithLateSpanBesideMask => {
                let errors = Send(Traffic::Errors);
                take(world, &[errors, errors, errors, errors, Index, hours(14 * 24), BeginMove]);
                let first = world.tenant().traces.values().next().unwrap();
                let mut others = world.tenant().traces.values().filter(|it| it.user != first.user);
                let (masked, late) = (first.id, others.next().unwrap().id);
                world.send_late_to(&[masked, late, late], false);
                world.subject = Some(masked);
                let mask = Erasure { is_mask: true, is_by_query: false, is_of_subject: true };
                take(world, &[Erase(mask), hours(3), Index, hours(3), hours(3)]);
                assert_eq!(world.tenant().erased.len(), 1);
                take(world, &[EndMove, hours(24), hours(14 * 24)]);
            }
            Self::LostMetaOfNewPatch => {
                take(world, &[send, Flush, SendLate(Late::Any), Index]);
                assert!(!world.manifest().unwrap().unpublished.is_empty());
                take(world, &[Corrupt(Target::LostMeta), Repair]);
            }
            Self::LostManifestWithLatePatch => {
                world.take(Send(Traffic::Errors));
                let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
                take(world, &[Send(Traffic::NoErrors), PassRetention]);
                world.send_late_to(&errors, false);
                world.take(Index);
                let manifest = world.manifest().unwrap();
                assert!(manifest.counts_downsampled());
                assert!(
                    manifest.segments.iter().all(|it| it.stage_nanos == 0 || it.totals.blocks == 0)
                );
                take(world, &[Corrupt(Target::LostManifest), Kill(Nanos(0)), Repair]);
            }
            Self::RepeatedTrigger => {
                world.take(SetPolicy(Policy { errors: None, ..KEEPING_ERRORS }));
                take(
                    world,
                    &[send, Keep, Corrupt(Target::Kept), Kill(Nanos(0)), PassRetention, Index],
                );
                let trigger = format!("@catalog/new/{}/now", world.tenant().id);
                assert!(world.objects().contains_key(&trigger));
                world.take(Repair);
                assert!(!world.objects().contains_key(&trigger), "the trigger is not answered");
            }
            Self::AbandonedLastBlock | Self::UnseenAbandonedBlock => {
                world.take(SetPolicy(Policy { errors: None, ..KEEPING_ERRORS }));
                take(world, &[send, Index, Pass(Nanos(47 * HOUR)), Index]);
                abandon_block(world);
                if self == Self::AbandonedLastBlock {
                    world.take(Index);
                }
                take(world, &[Pass(Nanos(6 * HOUR)), Pass(Nanos(6 * HOUR)), Drain]);
            }
            Self::AbandonedBlockWithoutManifest => {
                world.take(SetPolicy(Policy { errors: None, ..KEEPING_ERRORS }));
                take(world, &[Restart { has_compactor: false }, send, Flush, PassRetention]);
                abandon_block(world);
                take(world, &[EndFaults, Pass(Nanos(6 * HOUR)), Pass(Nanos(6 * HOUR)), Drain]);
            }
            Self::KilledRestore => {
                take(world, &[send, Index, Restart { has_compactor: false }]);
                // The process dies before or after each of two writes, or of three.
                (0..4).for_each(|countdown| kill_restore(world, true, countdown));
                (0..6).for_each(|countdown| kill_restore(world, false, countdown));
                world.take(EndFaults);
            }
            Self::LateErrorsAfterSampling => {
                let sampling = Policy { sample: Some((20 * DAY, 0.5)), ..KEEPING_ERRORS };
                take(world, &[SetPolicy(sampling), Send(Traffic::NoErrors), PassRetention]);
                let all: Vec<u128> = world.tenant().traces.keys().copied().collect();
                world.send_late_to(&all, true);
                take(world, &[Index, PassRetention, Index]);
            }
            Self::MistakeCostsOnlyCounts => {
                take(world, &[Send(Traffic::NoErrors), Index, Pass(Nanos(47 * HOUR))]);
                undo_loss_of_counts(world);
            }
            Self::MistakeJustAfterExpiry => {
                take(world, &[Send(Traffic::Errors), Index, Pass(Nanos(10 * DAY))]);
                take(world, &[Send(Traffic::NoErrors), Index, Pass(Nanos(10 * DAY - HOUR))]);
                undo_loss_of_counts(world);
            }
            Self::MistakeWithoutBlocks => {
                take(world, &[Send(Traffic::NoErrors), Index, PassRetention, hours(48)]);
                undo_loss_of_counts(world);
                take(world, &[SetPolicy(Policy { retention: 30 * DAY, ..short }), hours(8)]);
                assert!(world.manifest().is_some_and(|it| it.counts_downsampled()));
            }
            Self::LateSpansBeforeCancellation => cancel_after_late_spans(world, false),
            Self::LateSpansBesideCancelledMask => cancel_after_late_spans(world, true),
            Self::MaskUndoneBesideWeights => undo_mask_beside_weights(world),
            Self::DeletionUndoneBesideLateSpans => undo_deletion_beside_late_spans(world),
            Self::CorruptSegmentTurnsUnreadable => archive_corrupt_segment(world),
            Self::CorruptSegmentBetweenCopies => corrupt_segment_between_copies(world),
            Self::CorruptSegmentWithSoundList => corrupt_segment_with_sound_list(world),
            Self::MergeWithFailingReplicas => merge_with_failing_replicas(world),
            Self::UnfinishedRollbackOfMask => interrupt_rollback_of_mask(world),
            Self::FailingReplicas => fail_replicas(world),
            Self::ReplacedPatchBeforeCancellation => cancel_after_replaced_patch(world, false),
            Self::ReplacedPatchBeforeCancelledMask => cancel_after_replaced_patch(world, true),
            Self::PartlyDeletedBlockInGracePeriod => erase_beside_partly_deleted_block(world),
            Self::ResendsToMaskedOversizedTrace => resend_to_masked_oversized_trace(world),
            Self::HiddenRowsPastAllRules => erase_hidden_rows(world),
            Self::LinkInUnlistedCallTable => erase_link_target(world, false),
            Self::LinkToExpiredSegment => erase_link_target(world, true),
        }
    }
}

fn take(world: &mut Simulation, steps: &[Step]) {
    steps.iter().for_each(|&step| world.take(step));
}

fn hold_by_restore(world: &mut Simulation, is_resumed: bool) {
    use Step::*;
    const IDLE: &str = "skein_restore_idle_seconds";
    let hours = |count| Pass(Nanos(count * HOUR));
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index, hours(40)]);
    send_new_user(world);
    world.take(Index);
    let before = world.manifest().unwrap().totals().spans;
    world.interrupt_restore();
    let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
    take(world, &[hours(1), erase, hours(10), Kill(Nanos(0)), hours(10)]);
    take(world, &[Send(Traffic::Mixed), Index]);
    assert!(world.gauge(IDLE) >= 21 * 3_600, "no alert");
    assert!(world.manifest().unwrap().totals().spans > before, "indexing has stopped");
    assert!(!world.manifest().unwrap().counts_downsampled() && world.tenant().erased.is_empty());
    if is_resumed {
        world.restore(None, Undo::None);
        assert_eq!(world.gauge(IDLE), 0);
    }
    take(world, &[hours(2); 5]);
    assert!(world.manifest().unwrap().counts_downsampled() && world.tenant().erased.len() == 1);
    assert!(world.gauge(IDLE) == 0 && !world.objects().keys().any(|it| it.ends_with("/restore")));
}

fn hold_by_requests(world: &mut Simulation, is_cancelled: bool) {
    use Step::*;
    let is_downsampled = |world: &Simulation| world.manifest().unwrap().counts_downsampled();
    let erase_another = |world: &mut Simulation| {
        send_new_user(world);
        let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
        take(world, &[erase, Pass(Nanos(20 * MINUTE)), Pass(Nanos(20 * MINUTE))]);
    };
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index]);
    world.take(Pass(Nanos(2 * DAY - 30 * MINUTE)));
    erase_another(world);
    if is_cancelled {
        take(world, &[Kill(Nanos(0)), Pass(Nanos(MINUTE))]);
        assert!(!is_downsampled(world));
        take(world, &[Cancel, Pass(Nanos(10 * MINUTE)), Pass(Nanos(10 * MINUTE))]);
        assert!(world.reached.contains_key(&Situation::RequestUndone));
    } else {
        (0..3).for_each(|_| erase_another(world));
    }
    world.wait_until_quiet();
    assert!(is_downsampled(world), "retention is still held back");
}

/// Sends a span of the open deletion again and again, whenever the scheduler works.
fn resend_until_erased(world: &mut Simulation) {
    let id = world.any_trace(|tenant, it| it.user == tenant.open[0].user).unwrap();
    let trace = &world.tenant().traces[&id];
    let span = otlp_span(id, &trace.user, &trace.spans[0]);
    for _ in 0..8 {
        world.wait_until_quiet();
        world.run(async |_| tokio::time::advance(Duration::from_nanos(2 * HOUR)).await);
        for _ in 0..20 {
            world.push("shop", vec![span.clone()]);
            world.pass(SECOND / 20);
        }
    }
}

fn abandon_block(world: &Simulation) {
    let path = format!("{}/{}/data.parquet", world.tenant().id, BlockId::random());
    world.bucket.set(&path, "spans".into());
}

/// Writes the journal of a restore without changes, kills it while it completes, and completes it again.
fn kill_restore(world: &mut Simulation, commits: bool, countdown: u64) {
    world.wait_until_quiet();
    let (store, tenant, now) = (world.bucket.reliable(), world.tenant().id.clone(), world.now());
    let is_committed = world.run(async |_| {
        let lock = restore_lock::take(&*store, &tenant, now).await.unwrap().unwrap();
        let mut seen = restore_lock::read_manifest(&*store, &tenant).await.unwrap().unwrap();
        // A commit is refused if the manifest has changed.
        seen.next_serial += u64::from(!commits);
        let journal = Journal { lock, added: Vec::new(), replaced: Vec::new() };
        restore_lock::commit(&*store, &tenant, &journal, (&seen, &seen), now).await.unwrap()
    });
    let journal = format!("@catalog/restores/{tenant}");
    assert!(is_committed == Some(commits) && world.objects().contains_key(&journal));
    world.bucket.state().kill_countdown = Some(countdown);
    for is_killed in [true, false] {
        let end =
            world.run(async |_| restore_lock::complete(&*store, &tenant, None).await.unwrap());
        assert_eq!(end.is_none(), is_killed);
    }
    assert!(!world.objects().contains_key(&journal), "the journal stays after kill {countdown}");
    assert_eq!(world.manifest().unwrap().restore, None);
}

/// Changes the tenant's segments in the manifest while the process is down.
fn edit_segments(world: &mut Simulation, downtime: u64, edit: impl Fn(&mut IndexSegment)) {
    world.wait_until_quiet();
    world.kill(0);
    let mut manifest = world.manifest().unwrap();
    manifest.segments.iter_mut().map(Arc::make_mut).for_each(edit);
    world.bucket.set(manifest_path(&world.tenant().id).as_ref(), manifest.to_bytes().unwrap());
    world.restart(downtime);
}

/// Sends traces until one has a new user, and makes it the subject.
fn send_new_user(world: &mut Simulation) {
    let known: Vec<String> = world.tenant().traces.values().map(|it| it.user.clone()).collect();
    world.subject = None;
    while world.subject.is_none() {
        world.send(Traffic::NoErrors);
        world.subject = world.any_trace(|_, trace| !known.contains(&trace.user));
    }
}

/// Removes the rules as soon as retention has dropped the last span.
fn undo_loss_of_counts(world: &mut Simulation) {
    let deadline = world.now() + DAY;
    while world.manifest().unwrap().totals().spans > 0 {
        assert!(world.now() < deadline, "retention leaves spans");
        world.pass(20 * MINUTE);
    }
    let wrong = Policy { errors: None, ..KEEPING_ERRORS };
    take(world, &[Step::Mistake(wrong), Step::Pass(Nanos(8 * HOUR))]);
    assert!(world.manifest().is_none_or(|it| !it.counts_downsampled()));
    world.take(Step::UndoMistake);
    assert!(world.manifest().unwrap().counts_downsampled());
    assert!(!world.reached.contains_key(&Situation::MistakeUndone), "the report claims spans");
}

fn cancel_after_late_spans(world: &mut Simulation, has_mask: bool) {
    use Step::*;
    let erase = |is_mask| Erase(Erasure { is_mask, is_by_query: false, is_of_subject: true });
    world.merges = false;
    world.write_overrides();
    world.send(Traffic::Errors);
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    send_new_user(world);
    take(world, &[Index, erase(false), Pass(Nanos(MINUTE)), Index]);
    world.send_late_to(&errors[..1], false);
    send_new_user(world);
    world.take(Index);
    if has_mask {
        // Without a compactor, the mask cannot rewrite the block.
        take(world, &[Restart { has_compactor: false }, erase(true), Cancel]);
        world.tenant_mut().open.reverse();
    }
    take(world, &[Cancel, EndFaults, Pass(Nanos(HOUR)), Index]);
    assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    assert!(world.manifest().unwrap().counts_downsampled());
}

fn end_mask_in_grace_period(world: &mut Simulation, script: Script) {
    use Step::*;
    send_new_user(world);
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    // The mask deletes the originals, but cannot take its last step.
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @deletions/erased/"));
    take(world, &[Index, mask, Index, Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))]);
    let is_unmarked = script == Script::MaskEndsBesideUnmarkedBlock;
    fn is_mark(request: &str) -> bool {
        request.starts_with("PUT ") && request.contains("/meta.compacted.json")
    }
    if is_unmarked {
        world.bucket.state().failing_requests =
            Some(|it| it.starts_with("PUT @deletions/erased/") || is_mark(it));
    }
    world.reload_with_mistake(Policy { retention: HOUR, errors: None, sample: None, max_bytes: 0 });
    world.take(Pass(Nanos(HOUR)));
    assert!(world.tenant().erased.is_empty());
    world.bucket.state().failing_requests = is_unmarked.then_some(is_mark as fn(&str) -> bool);
    if script == Script::MaskEndsBesideArchivedBlock {
        let indexes = world.objects().into_iter().filter(|(path, _)| path.ends_with("/index"));
        world.bucket.state().refused.extend(indexes.map(|(_, it)| (it.tag, Refusal::Archived)));
        world.take(Pass(Nanos(HOUR)));
        assert!(world.tenant().erased.is_empty());
        world.bucket.state().refused.clear();
    }
    world.take(Pass(Nanos(HOUR)));
    assert_eq!(world.tenant().erased.len(), 1);
    world.bucket.state().failing_requests = None;
    world.take(Pass(Nanos(HOUR)));
    take(world, &[UndoMistake, Index, Pass(Nanos(HOUR))]);
}

fn undo_mask_beside_weights(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), PassRetention]);
    let old: Vec<u128> = world.tenant().traces.keys().copied().collect();
    send_new_user(world);
    world.take(BackUp);
    world.send_late_to(&old, false);
    world.take(Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true }));
    world.merge_backup(true);
    assert!(world.tenant().erased.is_empty());
    assert!(world.tenant().traces[&old[0]].spans[0].is_estimated, "the restore does not warn");
    // The rule retains all of the patch, so its counts must stay exact nevertheless.
    world.tenant_mut().spans_mut().for_each(|span| span.is_estimated = false);
    take(world, &[Index, PassRetention]);
}

fn undo_deletion_beside_late_spans(world: &mut Simulation) {
    use Step::*;
    world.send(Traffic::NoErrors);
    let others: Vec<u128> = world.tenant().traces.keys().copied().collect();
    send_new_user(world);
    // The rule for errors keeps the deleted trace, so the restore wants it back.
    world.send_late_to(&[world.subject.unwrap()], true);
    take(world, &[Index, BackUp]);
    world.send_late_to(&others[..2], false);
    let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
    let last = world.last_span_id;
    take(world, &[erase, PassRetention]);
    // The step may send a span to the deleted trace. It never comes back, and the model would undo nothing.
    for trace in world.tenant_mut().traces.values_mut() {
        trace.spans.retain(|span| span.id <= last);
    }
    world.merge_backup(true);
    assert!(world.tenant().erased.is_empty());
    let late = world.tenant().traces[&others[0]].spans.last().unwrap();
    assert!(late.is_estimated, "the restore has lost counts without a warning");
    world.take(Index);
}

fn resend_to_masked_oversized_trace(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    world.settings.compaction.max_compaction_spans = SMALL_PATCH_SPANS;
    take(world, &[Grow; 7]);
    let mask = Erasure { is_mask: true, is_by_query: false, is_of_subject: true };
    take(world, &[Erase(mask), Index]);
    let id = world.subject.unwrap();
    world.resend_from(id, world.tenant().traces[&id].spans.len() - 2);
    world.take(Index);
    take(world, &[Pass(Nanos(3 * HOUR)); 3]);
    assert_eq!(world.tenant().erased.len(), 1);
    take(world, &[Pass(Nanos(2 * HOUR)), Index]);
    assert!(world.manifest().unwrap().split.iter().any(|it| it.distinct_spans.is_some()));
}

/// Overwrites the first `bytes` of a segment, and lets a process without a compactor find that out.
/// Returns the new tag.
fn corrupt_unrepaired(world: &mut Simulation, segment: BlockId, bytes: usize) -> u64 {
    let path = segment_path(&world.tenant().id, segment);
    world.kill(0);
    let mut content = world.objects()[path.as_ref()].bytes.to_vec();
    content.iter_mut().take(bytes).for_each(|byte| *byte = 0);
    let tag = world.bucket.set(path.as_ref(), content.into());
    world.bucket.state().objects.retain(|path, _| !path.starts_with("@catalog/replicas/"));
    world.settings.has_compactor = false;
    world.restart(0);
    // The query that finds the corruption may fail.
    _ = world.search_all(None);
    tag
}

fn corrupt_segment_between_copies(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    // Only a tenant with downsampled days goes on using the rest of its manifest.
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    world.take(SetPolicy(Policy { retention: 10 * DAY, ..KEEPING_ERRORS }));
    (0..8).for_each(|_| world.send(Traffic::NoErrors));
    // The patch of a larger trace would stay where it is.
    world.subject = world.any_trace(|_, it| it.spans.len() == 1 && it.spans[0].is_protected());
    for _ in 0..2 {
        take(world, &[Index, Pass(Nanos(2 * DAY))]);
        world.send_late_to(&[world.subject.unwrap()], false);
    }
    world.take(Index);
    let segments = world.manifest().unwrap().segments;
    let between = segments.iter().find(|it| it.hidden.is_some() && it.totals.blocks == 0);
    corrupt_unrepaired(world, between.unwrap().id, usize::MAX);
    let questions = Questions::draw(&mut world.random, &world.tenants[world.focus], world.subject);
    world.with_check(async |check| check.all(&questions).await).unwrap();
}

fn corrupt_segment_with_sound_list(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), PassRetention, Index]);
    let segments = world.manifest().unwrap().segments;
    let segment = segments.iter().find(|it| it.stage_nanos > 0 && it.totals.blocks > 0).unwrap();
    corrupt_unrepaired(world, segment.id, segment.blocks.offset as usize);
    world.tenants[world.focus].spans_mut().for_each(|span| span.is_estimated = true);
    let questions = Questions::draw(&mut world.random, &world.tenants[world.focus], None);
    world.with_check(async |check| check.all(&questions).await).unwrap();
}

fn merge_with_failing_replicas(world: &mut Simulation) {
    use Step::*;
    (0..3).for_each(|_| world.send(Traffic::Errors));
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    // Two of these patches share an arrival window.
    for trace in errors.chunks(1).take(3) {
        world.pass(61 * MINUTE);
        world.send_late_to(trace, false);
        world.take(Index);
    }
    let before = world.manifest().unwrap().segments;
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @catalog/replicas/"));
    (0..8).for_each(|_| world.pass(HOUR));
    assert_eq!(world.manifest().unwrap().segments, before);
    world.bucket.state().failing_requests = None;
    take(world, &[Pass(Nanos(6 * HOUR)), Index]);
    assert!(world.manifest().unwrap().segments.len() < before.len());
}

fn interrupt_rollback_of_mask(world: &mut Simulation) {
    use Step::*;
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    let failures: [fn(&str) -> bool; 2] = [
        |it| it.starts_with("PUT ") && it.contains("/meta.json"),
        |it| it.starts_with("PUT ") && it.contains("/meta.compacted.json"),
    ];
    for (failing, is_indexed) in failures.into_iter().zip([false, true]) {
        send_new_user(world);
        world.take(if is_indexed { Index } else { Flush });
        take(world, &[mask, Pass(Nanos(15 * MINUTE))]);
        world.bucket.state().failing_requests = Some(failing);
        take(world, &[Cancel, Restart { has_compactor: true }]);
        assert!(world.manifest().unwrap().restore.is_some_and(|lock| lock.is_committed));
        world.bucket.state().failing_requests = None;
        take(world, &[Pass(Nanos(HOUR)), Index]);
        assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    }
}

fn cancel_after_replaced_patch(world: &mut Simulation, is_mask: bool) {
    use Step::*;
    world.send(Traffic::Errors);
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    send_new_user(world);
    let erase = Erase(Erasure { is_mask, is_by_query: false, is_of_subject: true });
    take(world, &[Index, erase, Pass(Nanos(MINUTE)), Index]);
    for _ in 0..2 {
        world.send_late_to(&errors[..1], false);
        world.take(Index);
    }
    take(world, &[Cancel, Pass(Nanos(HOUR)), Index]);
    assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    assert!(world.manifest().unwrap().counts_downsampled());
}

fn erase_beside_partly_deleted_block(world: &mut Simulation) {
    use Step::*;
    world.bucket.state().failing_requests =
        Some(|it| it.starts_with("DELETE ") && it.ends_with("/meta.compacted.json"));
    take(world, &[Send(Traffic::NoErrors), Index, PassRetention, Pass(Nanos(DAY))]);
    send_new_user(world);
    let short = Policy { retention: HOUR, errors: None, ..KEEPING_ERRORS };
    take(world, &[Index, Mistake(short), Pass(Nanos(3 * HOUR))]);
    let objects = world.objects();
    let mut marked = objects.keys().filter_map(|it| it.strip_suffix("meta.compacted.json"));
    assert!(marked.any(|block| !objects.contains_key(&format!("{block}data.parquet"))));
    world.take(Erase(Erasure { is_mask: false, is_by_query: true, is_of_subject: true }));
    world.bucket.state().failing_requests = None;
    take(world, &[UndoMistake, Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))]);
    assert_eq!(world.tenant().erased.len(), 1);
}

fn fail_replicas(world: &mut Simulation) {
    use Step::*;
    world.take(Send(Traffic::Errors));
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention, Index]);
    let metas = |world: &Simulation| -> Vec<String> {
        world.objects().into_keys().filter(|path| path.ends_with("/meta.json")).collect()
    };
    let write_patch = |world: &mut Simulation| {
        world.bucket.state().failing_requests =
            Some(|it| it.starts_with("PUT @catalog/replicas/") && !it.contains("manifest.json"));
        world.send_late_to(&errors, false);
        world.take(Flush);
        let before = metas(world);
        world.take(Index);
        assert!(!world.manifest().unwrap().unpublished.is_empty());
        assert_eq!(metas(world), before, "blocks were replaced before the replicas were written");
        before
    };
    write_patch(world);
    world.take(Corrupt(Target::LostManifest));
    world.bucket.state().failing_requests = None;
    take(world, &[Kill(Nanos(0)), Repair]);

    let before = write_patch(world);
    (0..30).for_each(|_| world.pass(MINUTE));
    assert_ne!(metas(world), before, "indexing still waits for the replicas");
    world.bucket.state().failing_requests = None;
}

fn archive_segment_of_patch(world: &mut Simulation, has_meta: bool) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    take(world, &[Send(Traffic::Mixed), Index, Pass(Nanos(HOUR))]);
    // The patch replaces a block of an earlier segment, and a new block.
    let traces: Vec<u128> = world.tenant().traces.keys().copied().collect();
    world.send_late_to(&traces, false);
    world.take(Flush);
    if !has_meta {
        world.bucket.state().failing_requests =
            Some(|it| it.starts_with("PUT ") && it.contains("/meta.json"));
    }
    world.take(Index);
    world.kill(0);
    world.bucket.state().failing_requests = None;
    let before = world.manifest().unwrap();
    assert!(!before.unpublished.is_empty());
    let path = segment_path(&world.tenant().id, before.segments.last().unwrap().id).to_string();
    let tag = world.objects()[&path].tag;
    world.bucket.state().refused.insert(tag, Refusal::Archived);
    world.restart(0);
    world.pass(6 * HOUR);
    world.send(Traffic::Mixed);
    world.flush();
    world.request_indexing();
    (0..5).for_each(|_| world.pass(MINUTE));
    let after = world.manifest().unwrap();
    assert_eq!(after.totals().blocks, before.totals().blocks + 1, "only the new block is added");
    assert_eq!(after.unpublished, before.unpublished);
    (0..5).for_each(|_| world.pass(MINUTE));
    assert_eq!(world.manifest().unwrap().write, after.write, "an idle tenant is written to");

    world.bucket.state().refused.clear();
    (0..5).for_each(|_| world.pass(MINUTE));
    world.check();
    assert!(world.manifest().unwrap().unpublished.is_empty());
    world.take(LoseCatalog);
}

fn archive_corrupt_segment(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Mixed), Index, Pass(Nanos(HOUR))]);
    let tenant = world.tenant().id.clone();
    let tag = corrupt_unrepaired(world, world.manifest().unwrap().segments[0].id, usize::MAX);
    let all = world.search_all(None).unwrap();
    assert_eq!(all.len(), world.tenant().traces.len());
    world.bucket.state().refused.insert(tag, Refusal::Archived);
    world.run(async |node| node.reader.poller.reconcile(&tenant).await.map(drop).unwrap());
    assert_eq!(world.search_all(None).unwrap(), all);
}

fn erase_hidden_rows(world: &mut Simulation) {
    use Step::*;
    let began = world.now();
    (0..8).for_each(|_| world.send(Traffic::NoErrors));
    take(world, &[Index, Pass(Nanos(36 * HOUR))]);
    // No rule may keep the trace, and no other trace may lead the deletion to its block.
    let is_suitable = |tenant: &Tenant, trace: &Trace| {
        !trace.has_error() && tenant.traces.values().filter(|it| it.user == trace.user).count() == 1
    };
    while world.subject.is_none_or(|id| world.tenant().traces[&id].has_error()) {
        world.subject = world.any_trace(is_suitable);
        world.send_late_to(&[world.subject.unwrap()], false);
    }
    world.take(Index);
    // Expiry avoids cutting a segment, so the first block waits for the overlapping one of its patch.
    edit_segments(world, 20 * DAY - 35 * HOUR, |it| it.first_arrival_unix_nano = began);
    let erase = Erase(Erasure { is_mask: false, is_by_query: true, is_of_subject: true });
    take(world, &[Pass(Nanos(6 * HOUR)), Send(Traffic::SameUser), erase]);
    assert!(world.tenant().open[0].unlisted.contains(&world.subject.unwrap()));
    // The long downtime looks like a wrong clock, and its grace period would delay the erasure.
    let (store, tenant) = (world.bucket.reliable(), world.tenant().id.clone());
    world.run(async |_| skein_compact::grace::confirm(&*store, &tenant).await.unwrap());
    take(world, &[Pass(Nanos(2 * HOUR)); 5]);
    assert_eq!(world.tenant().erased.len(), 1);
}

/// The model knows neither links nor services, so this script checks only the stored bytes.
fn erase_link_target(world: &mut Simulation, has_expired: bool) {
    const SECRET: &str = "secret-producer";
    world.merges = false;
    world.take(Step::SetPolicy(Policy { errors: None, ..KEEPING_ERRORS }));
    let began = world.now();
    // Each trace gets a segment of its own. Trace 2 links to trace 1, and trace 3 to trace 2.
    for (trace, service) in [(1_u64, SECRET), (2, "relay"), (3, "consumer")] {
        let start = began - HOUR + trace * 10 * MINUTE;
        let mut span = otlp_span(trace.into(), "", &Span { id: 1, start, ..Span::default() });
        let (trace_id, span_id) =
            (u128::from(trace - 1).to_be_bytes().into(), span.span_id.clone());
        span.links.extend((trace > 1).then(|| Link { trace_id, span_id, ..Link::default() }));
        world.push(service, vec![span]);
        world.flush();
        world.request_indexing();
        world.pass(if trace == 1 { 30 * HOUR } else { 6 * HOUR });
    }
    let segments = world.manifest().unwrap().segments;
    assert!(segments[1..3].iter().all(|it| it.call_table().unwrap().targets.is_some()));
    if has_expired {
        world.pass(12 * HOUR);
        world.wait_until_quiet();
        assert_eq!(world.manifest().unwrap().segments, segments[1..]);
    } else {
        edit_segments(world, 0, |it| _ = it.tables.take_if(|_| it.id == segments[1].id));
    }
    let holders = |world: &Simulation| -> Vec<String> {
        let objects = world.objects().into_iter();
        objects.filter(|(_, it)| has_text(&it.bytes, SECRET)).map(|(path, _)| path).collect()
    };
    assert!(holders(world).iter().any(|path| path.contains(&segments[1].id.to_string())));
    world.store_request(&Arc::new(Deletion {
        id: BlockId::random(),
        action: Action::Delete,
        query: None,
        traces: vec![1],
        times: std::iter::once(0..u64::MAX).collect(),
        receipt: Receipt { requested_unix_nano: world.now(), ..Receipt::default() },
    }));
    (0..4).for_each(|_| world.pass(HOUR));
    assert_eq!(holders(world), [""; 0]);
    let is_untouched = world.manifest().unwrap().segments.iter().any(|it| it.id == segments[2].id);
    assert!(is_untouched, "a segment with other link targets was rewritten");
}
