// Sign-up, log-in and a profile. Only the sweep and the status 503 are there for namestore.

import { setTimeout } from "node:timers/promises";
import express from "express";
import session from "express-session";
import mongoose from "mongoose";
import { Unavailable } from "namestore";
import passport from "passport";
import { errors } from "passport-local-mongoose";
import { User } from "./user.js";

const { REGION, PORT, SESSION_SECRET } = process.env;
const SWEEP_MS = 60_000;

passport.use(User.createStrategy());
// By id, because a username can pass to another user while a session lasts.
passport.serializeUser((user, done) => done(null, user.id));
passport.deserializeUser((id, done) => User.findById(id).then((user) => done(null, user), done));

const app = express();
app.use(express.json());
// Sessions are in memory. A real site gives them a store.
app.use(session({ name: REGION, secret: SESSION_SECRET, resave: false, saveUninitialized: false }));
app.use(passport.session());

const profile = ({ username, email, bio }) => ({ username, email, bio });

app.post("/sign-up", async ({ body = {} }, response) => {
  const user = await User.register(profile(body), body.password);
  response.status(201).json(profile(user));
});

app.post("/log-in", passport.authenticate("local"), ({ user }, response) => {
  response.json(profile(user));
});

app.use("/me", ({ user }, response, next) => (user ? next() : response.sendStatus(401)));

app.get("/me", ({ user }, response) => response.json(profile(user)));

app.patch("/me", async ({ user, body }, response) => {
  await user.set(profile({ ...profile(user), ...body })).save();
  response.json(profile(user));
});

app.delete("/me", async ({ user }, response) => {
  await user.deleteOne();
  response.sendStatus(204);
});

app.use((error, _request, response, next) => {
  if (error instanceof mongoose.Error.ValidationError) {
    const messages = Object.entries(error.errors).map(([field, each]) => [field, each.message]);
    response.status(400).json(Object.fromEntries(messages));
  } else if (error instanceof errors.AuthenticationError) {
    const field = error instanceof errors.MissingPasswordError ? "password" : "username";
    response.status(400).json({ [field]: error.message });
  } else if (error instanceof Unavailable) {
    response.status(503).json({ error: "Names cannot change at the moment. Try again." });
  } else {
    next(error);
  }
});

// The pause begins when a sweep has ended, because the first sweep reads all users.
async function keepSweeping() {
  while (true) {
    await setTimeout(SWEEP_MS);
    await User.names().sweep().catch(console.error);
  }
}

keepSweeping();
app.listen(PORT, "127.0.0.1");
