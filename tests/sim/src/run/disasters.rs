//! Disasters strike a store under load. After each, an operator follows the page in `docs/operate`, and the store must
//! be ordinary again.
//!
//! ```text
//!   ordinary faults -> survivors lag, a member is dropped -> loss -> procedure -> members replaced -> checks
//!          ^                                                             |                              |
//!          +------------------------ the next disaster ------------------+------------------------------+
//! ```

mod operator;
mod ordinary;
mod procedures;
mod veterans;
mod witness;

use super::{befall, heal};
use crate::node::id_of;
use crate::plan::Plan;
use crate::plan::disasters::{Change, Disaster, Disasters, FAULTS_MS, Loss};
use crate::workload::disasters::{self, admin};
use crate::workload::statements::execute;
use crate::workload::{Clients, declare_members};
use crate::world::World;
use operator::{Done, Operator, name_of};
use procedures::Source;
use rand::seq::{IndexedRandom, SliceRandom};

pub fn simulate(world: &mut World, disasters: &Disasters, clients: &Clients) -> Done {
    let mut operator = Operator::new(world, clients);
    form(&mut operator, disasters)?;
    let mut is_ordinary = true;
    for disaster in &disasters.sequence {
        survive(&mut operator, disaster, is_ordinary)?;
        is_ordinary = !disaster.is_interrupted;
    }
    Ok(())
}

fn form(operator: &mut Operator, disasters: &Disasters) -> Done {
    let clients = operator.clients.clone();
    let nodes = clients.plan.nodes;
    (0..nodes).for_each(|node| operator.world.start(node));
    operator.finish("the store does not form", async move {
        declare_members(&clients.endpoints, &clients.plan, nodes).await;
    })?;
    operator.wait_until_all_serve()?;
    operator.declare_topics(disasters)?;
    operator.must("ALTER STORE BACKUP EVERY 500ms KEEP 1h")?;
    operator.world.clients.spawn(disasters::run(operator.clients.clone()));
    Ok(())
}

/// `is_ordinary` is false if the recovery from the last disaster is still going on.
fn survive(operator: &mut Operator, disaster: &Disaster, is_ordinary: bool) -> Done {
    let clients = operator.clients.clone();
    let admin = is_ordinary.then(|| operator.world.clients.spawn(admin::run(clients.clone())));
    operator.enlist_veterans();
    if is_ordinary {
        let faults = Plan {
            episodes: disaster.faults.clone(),
            length: FAULTS_MS,
            ..(*clients.plan).clone()
        };
        befall(operator.world, &faults, &clients.topic)?;
        heal(operator.world, &faults);
        operator.wait_until_all_serve()?;
    }
    operator.enlist_veterans();
    let (mut victims, survivors) = choose_victims(operator, disaster.loss);
    let history = &clients.endpoints.history;
    history.note(format_args!("operator: {disaster:?} spares {survivors:?}"));
    let ids = Vec::from_iter(victims.iter().map(|node| operator.world.id(*node)));
    let spared = Vec::from_iter(survivors.iter().map(|node| (*node, operator.world.id(*node))));
    approach(operator, disaster, &victims, &survivors)?;
    // A store needs a survivor. The chosen ones may have left meanwhile, because of a drop in the last disaster.
    if spared.iter().all(|(node, id)| operator.world.id(*node) != *id) {
        victims.pop();
    }
    let mut snapshots = Vec::new();
    if let Loss::SinceSnapshots | Loss::AllButOneSnapshot = disaster.loss {
        snapshots = operator.take_snapshots(&survivors)?;
        operator.world.net.free_all();
        operator.pass(clients.endpoints.any(3_000))?;
    }

    admin.inspect(|admin| admin.abort());
    history.note(format_args!("operator: the disaster strikes"));
    for victim in &victims {
        match disaster.loss {
            Loss::Nothing => operator.world.kill(*victim, true, true),
            _ => operator.world.wipe(*victim),
        }
    }
    operator.world.net.free_all();
    match disaster.loss {
        Loss::Disk => operator.replace_dead_disk(victims[0])?,
        Loss::Nothing => {
            // Without a change of members, the ranges with three replicas still have a majority.
            if disaster.change.is_none() {
                operator.check_drop_during_absence()?;
            }
            operator.cancel_give_ups()?;
            operator.drop_and_bring_back(victims[0], ids[0])?;
        }
        Loss::DroppedMembers => operator.continue_without_dropped(&victims)?,
        Loss::Majority => operator.recover_majority(Source::Intact)?,
        Loss::MajorityAndAnchor => operator.recover_majority(Source::WithoutAnchor)?,
        Loss::SinceSnapshots => operator.restore_all_volumes(snapshots)?,
        Loss::AllButOneSnapshot => operator.restore_one_volume(snapshots)?,
        Loss::Record => {
            damage_all_replicas(operator)?;
            operator.give_up_damaged_records()?;
        }
    }
    operator.keep_a_survivor()?;
    operator.drop_some_lost_members()?;
    if operator.one_in(2) {
        operator.start_empty_members();
    }
    if disaster.is_interrupted {
        return operator.pass(clients.endpoints.any(2_000));
    }
    if !matches!(disaster.loss, Loss::Nothing | Loss::SinceSnapshots | Loss::Record) {
        operator.give_up_lost_ranges()?;
        operator.check_veterans()?;
    }
    operator.replace_lost_members()?;
    operator.check_ordinary()
}

/// Returns the machines that the disaster hits, and the others.
fn choose_victims(operator: &Operator, loss: Loss) -> (Vec<usize>, Vec<usize>) {
    let nodes = operator.clients.plan.nodes;
    let mut victims: Vec<usize> = (0..nodes).collect();
    victims.shuffle(&mut rand::rng());
    let serving = operator.serving();
    victims.sort_by_key(|node| serving.contains(node));
    let spared = match loss {
        Loss::Disk | Loss::Nothing => nodes - 1,
        Loss::DroppedMembers => nodes - 2,
        Loss::Majority if nodes > 3 => 1 + operator.clients.endpoints.any(2) as usize,
        Loss::Majority | Loss::MajorityAndAnchor | Loss::AllButOneSnapshot => 1,
        Loss::SinceSnapshots | Loss::Record => nodes,
    };
    let survivors = victims.split_off(nodes - spared);
    (victims, survivors)
}

/// Lets survivors fall behind, and begins to move replicas.
fn approach(operator: &mut Operator, disaster: &Disaster, victims: &[usize], survivors: &[usize]) -> Done {
    let endpoints = operator.clients.endpoints.clone();
    if let Some(lag) = disaster.lag {
        operator.world.net.make_lag(id_of(survivors[0]), lag);
    }
    let before_change = endpoints.any(disaster.approach_ms);
    operator.pass(before_change)?;
    let any = endpoints.some();
    let dropped = match disaster.change {
        _ if disaster.loss == Loss::DroppedMembers => victims.to_vec(),
        Some(Change::DropVictim) => victims.iter().copied().take(1).collect(),
        // A store needs a survivor, and a dropped member may leave in time.
        Some(Change::DropAny) if survivors != [any] => vec![any],
        _ => Vec::new(),
    };
    dropped.iter().for_each(|node| operator.world.expect_drop(*node));
    let mut statements = Vec::from_iter(
        dropped
            .iter()
            .map(|node| format!("DROP REPLICA {} FORCE", name_of(*node))),
    );
    if disaster.change == Some(Change::TakeRoles) {
        statements.push(format!("ALTER REPLICA {} ROLES NONE", name_of(any)));
    }
    for statement in statements {
        operator.world.operate(|endpoints| async move {
            // The disaster may prevent the change.
            let _ = execute(&endpoints, endpoints.some(), &statement).await;
        });
    }
    operator.pass(disaster.approach_ms - before_change)
}

/// Damages a record in the segments of all members.
fn damage_all_replicas(operator: &mut Operator) -> Done {
    let serials = operator.clients.survival(|survival| survival.serials());
    // Until a checkpoint covers a record, a start writes it again from the write-ahead log.
    operator.pass(2 * operator.clients.plan.checkpoint + 2_000)?;
    let serial = serials.choose(&mut rand::rng()).copied().unwrap_or_default();
    for node in 0..operator.clients.plan.nodes {
        operator.world.kill(node, false, false);
        operator.world.damage_segments(node, &disasters::stored_value(serial));
    }
    operator.wait_until_all_serve()
}
