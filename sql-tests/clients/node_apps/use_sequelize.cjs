// Sequelize: creates and alters tables with ENUM columns, and runs findOrCreate.
//
// Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
const assert = require("node:assert/strict");
const { DataTypes, Sequelize, UniqueConstraintError } = require("sequelize");

const { PGHOST, PGPORT, PGUSER, PGDATABASE } = process.env;
const db = new Sequelize(`postgres://${PGUSER}@${PGHOST}:${PGPORT}/${PGDATABASE}`, {
  logging: false,
});

function define(levels, columns) {
  const Owner = db.define("owner", {
    name: { type: DataTypes.STRING(40), allowNull: false, unique: true },
    email: { type: DataTypes.TEXT, unique: true },
    level: { type: DataTypes.ENUM(...levels), defaultValue: "low" },
    ...columns,
  });
  const Pet = db.define("pet", { kind: DataTypes.ENUM("cat", "dog") });
  Owner.hasMany(Pet, { onDelete: "CASCADE" });
  return { Owner, Pet };
}

// findOrCreate inserts through a temporary PL/pgSQL function that catches unique_violation.
async function findOrCreate(Owner) {
  const find = (name, defaults, transaction) =>
    Owner.findOrCreate({ where: { name }, defaults, transaction });
  const [ann, created] = await find("Ann", { email: "ann@example.com" });
  assert.deepEqual([ann.name, ann.level, created], ["Ann", "low", true]);
  const [again, createdAgain] = await find("Ann");
  assert.deepEqual([again.id, createdAgain], [ann.id, false]);

  // The transaction continues after the violation.
  await db.transaction(async (transaction) => {
    await assert.rejects(find("Bob", { email: ann.email }, transaction), (error) => {
      assert.ok(error instanceof UniqueConstraintError, error);
      assert.deepEqual(error.fields, { email: ann.email });
      return true;
    });
    await find("Bob", { level: "high" }, transaction);
  });

  const racers = await Promise.all([1, 2, 3, 4].map(() => find("Cy")));
  assert.equal(racers.filter(([, isNew]) => isNew).length, 1);
  assert.equal(new Set(racers.map(([owner]) => owner.id)).size, 1);
  return ann;
}

async function main() {
  const first = define(["low", "high"], {});
  await db.sync();
  // The second call finds the tables and the types.
  await db.sync();
  const ann = await findOrCreate(first.Owner);
  await ann.createPet({ kind: "cat" });
  await assert.rejects(ann.createPet({ kind: "fish" }), /invalid input value for enum/);

  const { Owner, Pet } = define(["low", "middle", "high"], {
    plan: { type: DataTypes.ENUM("free", "paid"), allowNull: false, defaultValue: "free" },
  });
  await db.sync({ alter: true });
  const { level } = await db.getQueryInterface().describeTable("owners");
  assert.deepEqual(level.special.toSorted(), ["high", "low", "middle"]);
  await Owner.update({ level: "middle", plan: "paid" }, { where: { name: "Cy" } });
  const owners = await Owner.findAll({ include: Pet, order: ["level"] });
  assert.deepEqual(
    owners.map((it) => [it.name, it.plan, it.pets.map((pet) => pet.kind)]),
    [
      ["Ann", "free", ["cat"]],
      ["Cy", "paid", []],
      ["Bob", "free", []],
    ],
  );
  await owners[0].destroy();
  assert.equal(await Pet.count(), 0);

  await db.sync({ force: true });
  assert.equal(await Owner.count(), 0);
  await db.close();
  console.log("Sequelize ok");
}

main();
