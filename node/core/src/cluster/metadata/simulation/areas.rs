//! Histories of areas: a keyspace is stored in the regions that its creator has named.

use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec};
use shoal_protocol::region::Area;

use super::*;

fn create(name: &str, area: Option<Area>) -> KeyspaceCommand {
    let spec = KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::Consistent);
    KeyspaceCommand::Create { name: KeyspaceName::new(name).unwrap(), spec, area }
}

#[test]
fn concurrent_creators_of_an_area_never_get_the_settings_of_the_other() {
    let mut acked_count = 0;
    for seed in 0..10 {
        let mut world = formed_world(seed, 3);
        world.intend(0, IntentCommand::NameRegion("eu".into())).unwrap();
        world.run_for(SETTLE);
        let requests = [0, 1].map(|node| {
            let area = Area { is_confined: node == 1, ..Area::new("shared", ["eu"]) };
            world.run_for(Duration::from_millis(seed.pow(3)));
            (world.change(node, create(&format!("k{node}"), Some(area.clone()))), area)
        });
        world.run_for(SETTLE);

        for (request, area) in requests {
            let Ok(info) = &world.verdicts[&request] else { continue };
            assert!(info.spec.class.is_spread);
            assert_eq!(world.metadata(2).keyspaces()[&info.id].area, Some(area), "seed {seed}");
            acked_count += 1;
        }
    }
    assert!(acked_count > 0);
}

#[test]
fn a_region_is_named_once_and_areas_list_only_regions_with_members() {
    let mut world = formed_world(1, 3);
    world.change(0, create("locks", None));
    world.run_for(SETTLE);
    world.intend(0, IntentCommand::NameRegion("eu".into())).unwrap();
    world.run_for(SETTLE);
    let info = world.metadata(1).keyspaces().values().next().unwrap();
    assert_eq!(info.area, Some(Area::new(Area::DEFAULT, ["eu"])));

    let commands = [
        IntentCommand::NameRegion("us".into()),
        IntentCommand::SetArea(Area::new(Area::DEFAULT, ["us"])),
        IntentCommand::RemoveRegion("eu".into()),
    ];
    let codes = commands.map(|command| world.intend(2, command).unwrap_err().code());
    assert_eq!(codes, ["layout_refused", "bad_request", "layout_refused"]);
}
